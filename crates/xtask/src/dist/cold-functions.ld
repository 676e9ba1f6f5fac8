/* Does the work of `-z keep-text-section-prefix`, which zig rejects: functions that the profile never saw get their own pages. */
SECTIONS { .text.unlikely : { *(.text.unlikely .text.unlikely.*) } } INSERT AFTER .text;

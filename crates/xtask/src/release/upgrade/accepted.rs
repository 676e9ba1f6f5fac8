//! The differences from the previous release that are no faults: they correct a wrong result, close a
//! security hole, have their step in the changelog, or change only internals that an old test relies on.

use super::Check;

/// The check that finds some differences, their reason, and the names under which they are reported. A final
/// `*` stands for any ending. A new release starts with an empty list.
pub(super) const ACCEPTED: &[(Check, &str, &[&str])] = &[
    (
        Check::Python,
        "it plays a broker from before 0.9",
        &[
            "test_celery.py::test_a_chord_polls_for_a_missing_member_only_on*",
            "test_celery_results.py::test_a_wait_gets_a_later_result_also_from_an_older_broker[40*",
            "test_failures.py::test_a_failure_is_reported_when_the_broker_refuses_its_details[standard-400]",
            "test_fates.py::test_case[the tenth delivery of an unknown job is its last]",
            "test_fates.py::test_case[without a dead-letter queue a requested dead letter is retried]",
            "test_fates.py::test_case[without a dead-letter queue a spent job is retried]",
            "test_guest.py::test_cluster_without_bursts_*",
            "test_guest.py::test_put_leaves_a_schedule_paused[True]",
            "test_job_log.py::test_a_broker_without_the_hint_gets_no_log",
            "test_job_queues.py::test_an_older_broker_*",
            "test_long_jobs.py::test_an_older_broker_*",
            "test_named_jobs.py::test_an_option_that_the_broker_does_not_know_*",
            "test_named_jobs.py::test_below_level_5_*",
            "test_named_jobs.py::test_listing_jobs_on_an_older_broker_*",
        ],
    ),
    (
        Check::Python,
        "it plays a Celery client of 0.5",
        &[
            "test_celery_results.py::test_a_client_of_release_0_5_*",
            "test_celery_transport.py::test_a_new_worker_discards_revoked_*",
        ],
    ),
    (
        Check::Python,
        "a Django job no longer leaves its session's state to the next",
        &[
            "test_django.py::test_jobs_go_on_after_the_database_restarts",
            "test_django_ownership.py::test_a_setting_whose_earlier_value_*",
        ],
    ),
    (
        Check::Python,
        "the old contracts name private modules that have moved",
        &["test_imports.py::test_the_import_contracts_hold"],
    ),
    (
        Check::Python,
        "retention deletes no job, so the worker does not warn of it",
        &["test_job_queues.py::test_an_existing_queue_stays_as_it_is_*"],
    ),
    (
        Check::Python,
        "a follower gets each value once across a sleep",
        &["test_long_jobs.py::test_async_jobs_of_a_workflow_keep_their_memos_through_a_sleep*"],
    ),
    (
        Check::Python,
        "a job may have 10,000 memos",
        &["test_long_jobs.py::test_a_job_that_a_test_has_made_needs_no_broker"],
    ),
    (
        Check::Python,
        "a memo's date no longer arrives as text",
        &[
            "test_long_jobs.py::test_a_memo_has_the_type_of_what_its_function_lets_it_await[Awaitable-*",
            "test_long_jobs.py::test_a_memo_has_the_type_of_what_its_function_lets_it_await[asyncio.Only*",
        ],
    ),
    (
        Check::Python,
        "an error no longer quotes a value",
        &["test_values.py::test_an_argument_that_loses_its_type_or_a_part_is_logged_once[Note-value11-*"],
    ),
    (
        Check::Python,
        "a job with a group or key no longer overlaps its retry",
        &["test_worker_rules.py::test_a_call_that_hangs_is_logged_and_retried[retry]"],
    ),
    (
        Check::Python,
        "the old manual lacks the new options",
        &[
            "test_options.py::test_the_table_has_each_option_with_its_default[Send options]",
            "test_options.py::test_the_table_has_each_option_with_its_default[Worker options]",
            "test_options.py::test_the_table_has_the_options_of_other_calls",
        ],
    ),
    (
        Check::Python,
        "a fault that never happens fails the fixture, which this last test of its module ends",
        &["test_faults.py::test_a_failed_test_prints_the_seed_and_the_faults"],
    ),
    (
        Check::Typescript,
        "it plays a broker from before 0.9",
        &[
            "a broker without the hint gets no log",
            "a broker without the hints gets the receives of 0.7",
            "a broker without the hints gets no new field and no watch",
            "a cluster that refuses a delay gets a plain release",
            "a cluster that rejects bursts with *",
            "a send creates a queue that keeps its jobs, as far as*",
            "an older broker gives a clear error",
            "put leaves a schedule paused on the old broker",
            "what an older broker does not know asks for an upgrade",
            "with a broker of release 0.4, *",
            "without a dead-letter queue a requested dead letter is*",
            "without a dead-letter queue a spent job is retried",
        ],
    ),
    (
        Check::Typescript,
        "a bigint can always be sent, and no integer is rounded",
        &[
            "JSON that is too deep for the exact parser still*",
            "a job cannot read an integer that would change",
            "a job runs with a Buffer that it restores, and with a*",
            "a payload must be JSON, and is copied when it is sent",
            "a value that the broker cannot take dead-letters only*",
            "an integer beyond 2^53 is exact with bigints, *",
            "cjs: the worker command serves the jobs of a bundle",
            "esm: the worker command serves the jobs of a bundle",
            "fifo: values that JSON would lose are rejected",
            "lane: values that JSON would lose are rejected",
        ],
    ),
    (
        Check::Typescript,
        "retention deletes no job, so the worker does not warn of it",
        &["an existing queue stays as it is, and its worker warns*"],
    ),
    (
        Check::Typescript,
        "an error no longer quotes a value",
        &[
            "a schema checks the arguments at the sender and at the*",
            "another service's job is sent with its checks, *",
        ],
    ),
    (
        Check::Typescript,
        "a job with a group or key no longer overlaps its retry",
        &["by default, a handler that ignores its timeout is*"],
    ),
    (
        Check::Typescript,
        "the old manual lacks the new options",
        &[
            "the table \"Send options\" has each option",
            "the table \"Worker options\" has each option",
            "the table has the options of other calls",
        ],
    ),
    (
        Check::Typescript,
        "it compares a request with the schema, which has the new option `retryDelay`",
        &["create sets every option of a lane queue"],
    ),
    (
        Check::Typescript,
        "a memo's date no longer arrives as text",
        &[
            "a job that a test has made needs no broker",
            "broker: stored calls are skipped, and their output comes again",
            "inline: stored calls are skipped, and their output comes again",
        ],
    ),
    (
        Check::Typescript,
        "after a sleep, a follower gets `resume` instead of a second `start`",
        &[
            "broker: a job of a workflow keeps its memos through a sleep",
            "inline: a job of a workflow keeps its memos through a sleep",
        ],
    ),
    (
        Check::Typescript,
        "a KV write has the new reason `expired`",
        &[
            "test/released-types.cts(63,8)*",
            "test/released-types.cts(65,8)*",
            "test/released-types.cts(148,8)*",
            "test/released-types.cts(150,8)*",
            "test/released-types.cts(244,8)*",
            "test/released-types.cts(246,8)*",
        ],
    ),
    (
        Check::Typescript,
        "a test broker has new methods for outages",
        &[
            "test/released-types.cts(283,8)*",
            "test/released-types.cts(291,8)*",
            "test/released-types.cts(302,8)*",
        ],
    ),
    (
        Check::Rust,
        "it plays a broker from before 0.9",
        &[
            "library_guest::put_leaves_a_schedule_paused_also_on_*",
            "library_logs::log_travels_with_every_outcome_and_holds_up_none",
            "library_long_jobs::refused_output_and_an_older_broker_*",
        ],
    ),
    (
        Check::Rust,
        "a job may have 10,000 memos",
        &["library_long_jobs::a_key_is_used_once_unless_its_call_failed"],
    ),
    (
        Check::Rust,
        "a failed memo's output is taken back",
        &["library_long_jobs::stored_calls_are_skipped_and_their_output_comes_again"],
    ),
];

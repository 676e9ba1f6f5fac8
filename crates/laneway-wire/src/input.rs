//! Rules for reading requests: alternative spellings of keys and values, and the limit on lists.

mod keys;
mod lists;
mod text;
pub(crate) mod tolerant;
mod unsupported;
mod values;

pub(crate) use keys::Aliased;
pub use keys::is_alias;
#[doc(hidden)]
pub use lists::list;
pub use lists::with_item_limit;
pub(crate) use lists::{objects, optional_list};
pub(crate) use text::FreeText;
#[doc(hidden)]
pub use unsupported::{NOT_SUPPORTED, is_empty_value, with_extensions};
pub(crate) use values::{Flag, Id, Millis, Name, RoundedSeconds, Seconds, optional, required};
pub use values::{boolean, duration};

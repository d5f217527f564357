//! Parses and prints values as Go does, so that input, output and errors match those of etcd and
//! etcdctl.

mod duration;
mod errno;
mod quote;
mod size;
mod strconv;

pub use duration::{Nanos, format_duration, parse_duration};
pub(crate) use duration::{parse_duration_with_units, time_unit};
pub use errno::errno_text;
pub use quote::{quote, quote_bytes};
pub use size::format_bytes;
pub(crate) use strconv::{IntError, parse_bool, parse_int, parse_uint};

//! What the programs `applications` and `slow` both use in most of their files.

use std::time::Duration;

pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// Asserts that a call failed with an error that contains this text.
#[track_caller]
pub(crate) fn assert_fails<T: std::fmt::Debug>(result: tumen::Result<T>, text: &str) {
    let reason = result.unwrap_err().to_string();
    assert!(reason.contains(text), "{reason}");
}

/// Defines messages with the types of their replies.
macro_rules! messages {
    ($($visibility:vis $name:ident $(($($field:ty),*))? -> $reply:ty;)*) => {$(
        #[derive(Serialize, Deserialize)]
        $visibility struct $name $(($($visibility $field),*))?;

        impl Message for $name {
            type Reply = $reply;
        }
    )*};
}

//! Keys of the cluster's own configuration that are reserved for tumen. They hold committed facts that have no field of
//! their own.
//!
//! ```text
//!  tumen:departure/node-2 ─▶ "7:stop:60000"      written by the leader, through `Command::Configure`
//!        │                                       read from `ControlState::configuration` by every node
//!        └ hidden from users' reads, lists and watches; users' writes are refused
//! ```
//!
//! Every version of tumen stores and forwards all keys, so such a fact reaches nodes of any version. The fact must not
//! be essential to the cluster: if the configuration is full, it isn't written.
//! [`ConfigKey`](crate::reserved::ConfigKey) declares each key.

use super::{Configuration, ConfigurationEntry, Invalid, Key};
use crate::reserved::PREFIX;

/// Returns whether a key is reserved for tumen.
pub fn is_reserved(key: &str) -> bool {
    key.starts_with(PREFIX)
}

/// Checks that users may write under this key.
///
/// # Errors
/// The key is reserved; nothing changed.
pub fn check_writable(key: &Key) -> Result<(), Invalid> {
    if is_reserved(key.as_str()) { Err(Invalid::Reserved(key.as_str().to_owned())) } else { Ok(()) }
}

impl Configuration {
    /// Returns the users' keys that begin with `prefix`, with their values, in byte order.
    pub fn of_users<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a Key, &'a ConfigurationEntry)> {
        self.under(prefix).filter(|(key, _)| !is_reserved(key.as_str()))
    }

    /// Returns whether a user may have written anything, now or before. This is also true if the changes that would disprove
    /// it are no longer kept.
    pub fn has_users_writes(&self) -> bool {
        let kept = self.changes_since(Default::default());
        kept.is_none_or(|mut changes| changes.any(|change| !is_reserved(change.key.as_str())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::configuration::{ExpectedVersion, Json, WatchEvent, Watcher, Write};
    use crate::ids::ConfigVersion;

    fn write(all: &mut Configuration, key: &str) {
        let id = all.version().0 + 1;
        let known = all.version();
        let key = Key::new(key).unwrap();
        let value = Some(Json::new("1").unwrap());
        all.write(&Write { id, known, key, expected: ExpectedVersion::Anything, value }).unwrap();
    }

    #[test]
    fn users_see_and_write_no_reserved_key() {
        let mut all = Configuration::default();
        let mut watcher = Watcher::new(String::new());
        write(&mut all, "tumen:departure/a");
        assert!(!all.has_users_writes() && all.of_users("").next().is_none());
        assert_eq!(watcher.take_events(&all), [], "what stands is told first");
        write(&mut all, "tumen:departure/b");
        assert_eq!(watcher.take_events(&all), [], "and each change after it");
        write(&mut all, "tumen");
        assert!(all.has_users_writes());
        assert_eq!(all.of_users("tumen").count(), 1);
        assert!(matches!(
            &watcher.take_events(&all)[..],
            [WatchEvent::Changed { version: ConfigVersion(3), .. }]
        ));
        assert!(check_writable(&Key::new("tumen").unwrap()).is_ok());
        assert!(check_writable(&Key::new("tumen:x").unwrap()).unwrap_err().to_string().contains("tumen:x"));
        // A configuration that a cluster inherited at its start has no recorded changes.
        let mut next = Configuration::default();
        all.pieces(u64::MAX).iter().for_each(|piece| assert!(next.inherit(piece)));
        assert!(next.has_users_writes());
    }
}

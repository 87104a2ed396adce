//! The ids of a message type, by which nodes recognise it after it has moved to another module or crate.
//!
//! ```text
//!  shop::cart::Add   path id      hash of the whole name, in the data of format 1 and 2 and in fingerprints
//!                    movable id   40 bits from `Add`, 24 bits from the whole name
//!                    exact id     another hash of the whole name, if the sender has two types `Add`
//! ```
//!
//! If a receiver doesn't know a movable id, it uses its only message type with the same 40 bits. A path id can't be
//! split, so the receiver compares it with the path ids that its types would have in their enclosing modules, such as
//! `shop::Add`.

use super::request::MessageId;
use crate::encoding::Encoding;

/// The bits of a movable id that depend on the path.
const PATH_BITS: u64 = (1 << 24) - 1;
const ENCODINGS: [Encoding; 2] = [Encoding::Positional, Encoding::Named];

impl MessageId {
    /// Id that still finds the type with this name if the receiver has it in another module.
    pub fn movable(name: &str) -> Self {
        let short = Self::of(&format!("movable {}", short_name(name)));
        Self(short.0 & !PATH_BITS | Self::of(name).0 & PATH_BITS)
    }

    /// Id that finds only the type with this whole name.
    pub fn exact(name: &str) -> Self {
        Self::of(&format!("exact {name}"))
    }

    /// The ids under which a node registers the type with this name.
    pub fn all_of(name: &str) -> impl Iterator<Item = (Self, Encoding)> + use<> {
        let ids = [Self::of(name), Self::movable(name), Self::exact(name)];
        ids.into_iter().flat_map(|id| ENCODINGS.map(|encoding| (id.in_encoding(encoding), encoding)))
    }

    /// Finds the registered message type that the sender of this unknown id has in another module. `registered` yields
    /// ids and names. Returns a registered id in the same encoding, or `None` if no type or several types match.
    #[cold]
    pub fn find_moved<'a>(self, registered: impl Iterator<Item = (Self, &'a str)> + Clone) -> Option<Self> {
        let same_name = registered.clone().filter(|(id, _)| id.0 & !PATH_BITS == self.0 & !PATH_BITS);
        let was_outside = |(id, name): &(Self, &str)| {
            let encoding = ENCODINGS.into_iter().find(|it| Self::of(name).in_encoding(*it) == *id);
            encoding
                .is_some_and(|it| enclosing_names(name).any(|name| Self::of(&name).in_encoding(it) == self))
        };
        only(same_name).or_else(|| only(registered.filter(was_outside)))
    }
}

fn only<'a>(mut found: impl Iterator<Item = (MessageId, &'a str)>) -> Option<MessageId> {
    let (id, _) = found.next()?;
    if found.next().is_none() { Some(id) } else { None }
}

/// A type's name without crates and modules: `Put<Vec<Item>>` for `shop::Put<alloc::vec::Vec<shop::Item>>`.
pub fn short_name(name: &str) -> String {
    replace_modules(name, |_| Some(""))
}

/// The names that a type would have had before it moved here from an enclosing module, the nearest first. Type
/// arguments in that module or below are assumed to have moved with it.
pub fn enclosing_names(name: &str) -> impl Iterator<Item = String> {
    let path = name.split(|message| !is_in_path(message)).next().unwrap_or_default();
    let modules = path.rmatch_indices("::").map(move |(at, _)| &path[..at + 2]);
    let own = modules.clone().next().unwrap_or_default();
    let mut names: Vec<String> = Vec::new();
    for outer in modules {
        // All types below the module, those in the type's own module, or the type alone.
        let all = replace_modules(name, |module| module.starts_with(outer).then_some(outer));
        let neighbours = replace_modules(name, |module| (module == own).then_some(outer));
        for previous in [all, neighbours, name.replacen(own, outer, 1)] {
            if previous != name && !names.contains(&previous) {
                names.push(previous);
            }
        }
    }
    names.into_iter()
}

/// Replaces the module of each path in a name. A module ends with `::`.
fn replace_modules<'a>(name: &str, replacement: impl Fn(&str) -> Option<&'a str>) -> String {
    let mut replaced = String::with_capacity(name.len());
    for piece in name.split_inclusive(|message| !is_in_path(message)) {
        let (module, rest) = piece.split_at(piece.rfind("::").map_or(0, |at| at + 2));
        replaced.push_str(replacement(module).unwrap_or(module));
        replaced.push_str(rest);
    }
    replaced
}

/// A type inside a closure has `{{closure}}` in its path.
fn is_in_path(letter: char) -> bool {
    letter.is_alphanumeric() || matches!(letter, '_' | ':' | '{' | '}')
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The name of the registered message type that a receiver chooses for an id.
    fn receive<'a>(id: MessageId, names: &[&'a str]) -> Option<&'a str> {
        let ids = |name: &&'a str| MessageId::all_of(name).map(|(id, _)| (id, *name)).collect::<Vec<_>>();
        let registered: Vec<_> = names.iter().flat_map(ids).collect();
        let id = id.in_encoding(Encoding::Named);
        let find = |id| registered.iter().find(|(known, _)| *known == id).map(|(_, name)| *name);
        find(id).or_else(|| find(id.find_moved(registered.iter().copied())?))
    }

    #[test]
    fn paths_are_removed_at_any_depth() {
        assert_eq!(short_name("shop::main::{{closure}}::Add"), "Add");
        assert_eq!(short_name("a::Put<(b::c::D, [alloc::string::String; 3])>"), "Put<(D, [String; 3])>");
        assert_eq!(short_name("kv.put"), "kv.put");
    }

    #[test]
    fn a_movable_id_finds_the_only_type_with_its_short_name() {
        let names = ["store::m::Put<store::Item>", "store::m::Put<u32>", "store::a::Get", "store::b::Get"];
        assert_eq!(receive(MessageId::movable("shop::Put<shop::x::Item>"), &names), Some(names[0]));
        assert_eq!(receive(MessageId::movable("shop::Put<u64>"), &names), None);
        assert_eq!(receive(MessageId::movable("store::b::Get"), &names), Some(names[3]));
        assert_eq!(receive(MessageId::movable("store::c::Get"), &names), None);
        assert_eq!(receive(MessageId::exact("store::Put<u32>"), &names), None);
    }

    #[test]
    fn a_path_id_finds_a_type_that_has_moved_into_a_module() {
        let names = [
            "shop::a::b::Add",
            "shop::a::Put<alloc::vec::Vec<shop::a::Item>>",
            "shop::a::Get",
            "shop::b::Get",
        ];
        for (previous, found) in [
            ("shop::Add", Some(names[0])),
            ("shop::a::Add", Some(names[0])),
            ("shop::Put<alloc::vec::Vec<shop::Item>>", Some(names[1])),
            ("shop::Put<alloc::vec::Vec<shop::a::Item>>", Some(names[1])),
            ("shop::Get", None),
        ] {
            assert_eq!(receive(MessageId::of(previous), &names), found, "{previous}");
        }
        assert_eq!(enclosing_names("shop::Add").chain(enclosing_names("kv.put")).count(), 0);
    }
}

//! The macro that reads the table of settings. Each entry defines the field, its documentation, its flag, its environment
//! variable and its key in the file.
//!
//! ```text
//!                        ┌─▶ Partial   the values of one source   (every field may be missing)
//! settings_table! { the table } ──┼─▶ Config    the effective values       (documented, with defaults)
//!                        └─▶ SETTINGS  for the command line, the environment and the file
//! ```

/// Description of a setting for the command line, the environment and the configuration file.
#[derive(Debug)]
pub struct Setting {
    /// Key in the file and name of the field.
    pub name: &'static str,
    /// Heading under which the setting is listed.
    pub section: &'static str,
    /// Documentation, line by line: the effect, the unit, and the related settings.
    pub doc: &'static [&'static str],
    /// Placeholder for the value in a usage line.
    pub shape: &'static str,
    /// Default value.
    pub default: Option<&'static str>,
    /// Lowest and highest valid value.
    pub bounds: Option<(&'static str, &'static str)>,
    /// A second name of the environment variable. If both are set, `TUMEN_…` takes precedence.
    pub also: Option<&'static str>,
    /// `true` if the setting accepts several values.
    pub list: bool,
    /// `true` if the value must never be shown. Such a setting has no flag, because every user of a machine can see the
    /// flags of its processes.
    pub secret: bool,
}

impl Setting {
    /// Returns the flag, such as `--election-timeout-max`.
    pub fn flag(&self) -> String {
        format!("--{}", self.name.replace('_', "-"))
    }

    /// Returns the environment variable, such as `TUMEN_ELECTION_TIMEOUT_MAX`.
    ///
    /// The variable for the node's own HTTP interface is an exception: it is called `TUMEN_HTTP_ADDR`.
    /// `TUMEN_HTTP` is the address to which operator commands send their requests, and setting it in a shell
    /// must not change the address of a node that you start there.
    pub fn variable(&self) -> String {
        match self.name {
            "http" => "TUMEN_HTTP_ADDR".to_owned(),
            name => format!("TUMEN_{}", name.to_ascii_uppercase()),
        }
    }
}

/// Defines `Partial`, `Config` and `SETTINGS` from the table. The keyword of an entry defines its field in `Config`: `plain`
/// has a default, `maybe` is an `Option`, and `needed` has no default. `Config::resolve` ensures that a `needed` field has a
/// value, and computes a missing `derived` one from other settings.
macro_rules! settings_table {
    (@type maybe $type:ty) => { Option<$type> };
    (@type $kind:ident $type:ty) => { $type };
    (@take plain $field:expr, $default:literal) => {
        $field.unwrap_or_else(|| Value::parse($default).expect("every default in the table is valid"))
    };
    (@take maybe $field:expr) => { $field };
    (@take derived $field:expr) => { $field.unwrap_or_default() };
    (@take needed $field:expr) => { $field.expect("a needed setting has a value by now") };
    (@each maybe $field:expr, $show:path) => { $field.as_ref().map($show) };
    (@each $kind:ident $field:expr, $show:path) => { Some($show(&$field)) };
    (@or) => { None };
    (@or $some:expr) => { Some($some) };

    ($(
        $section:literal {
            $(
                $(#[doc = $doc:literal])+
                $kind:ident $name:ident: $type:ty
                $(= $default:literal)?
                $([in $low:literal to $high:literal])?
                $([also $also:literal])?;
            )*
        }
    )*) => {
        /// The settings of a node, resolved and checked. See [`Config::resolve`].
        #[derive(Clone, Debug)]
        pub struct Config {
            $($(
                $(#[doc = $doc])+
                $(#[doc = ""] #[doc = concat!("Default `", $default, "`.")])?
                $(#[doc = ""] #[doc = concat!("From `", $low, "` to `", $high, "`.")])?
                pub $name: settings_table!(@type $kind $type),
            )*)*
            origins: Origins,
            warnings: Vec<Warning>,
            /// Warnings for which the exhaustive [`Warning`] has no variant. The node logs them when it starts.
            notes: Vec<String>,
            /// The settings whose ports were given without a host. Their addresses show 0.0.0.0.
            dual_stack: Vec<&'static str>,
            /// True once the node's start has set `data_dir` to the default directory.
            has_default_data_dir: bool,
        }

        /// The typed settings of one source, for [`Layer::builder`]. Every field is optional.
        #[derive(Clone, Debug, Default)]
        pub struct Partial {
            $($(
                #[doc = concat!("See [`Config::", stringify!($name), "`].")]
                pub $name: Option<$type>,
            )*)*
        }

        /// All settings, in the order of the documentation.
        pub const SETTINGS: &[Setting] = &[$($(
            Setting {
                name: stringify!($name),
                section: $section,
                doc: &[$($doc),+],
                shape: <$type as Value>::SHAPE,
                default: settings_table!(@or $($default)?),
                bounds: settings_table!(@or $(($low, $high))?),
                also: settings_table!(@or $($also)?),
                list: <$type as Value>::LIST,
                secret: <$type as Value>::SECRET,
            },
        )*)*];

        impl Partial {
            /// Parses the texts that a source contains for the setting `name`.
            ///
            /// # Panics
            /// There is no setting with this name. [`SETTINGS`] lists them.
            fn read(&mut self, name: &str, texts: &[String]) -> Result<(), String> {
                match name {
                    $($( stringify!($name) => self.$name = Some(Value::parse_all(texts)?), )*)*
                    _ => panic!("there is no setting {name:?}"),
                }
                Ok(())
            }

            /// Takes the values of a stronger source and calls `on_override` for each of them.
            fn override_with(&mut self, stronger: Self, mut on_override: impl FnMut(&'static str, String)) {
                $($(
                    if let Some(value) = stronger.$name {
                        on_override(stringify!($name), Value::show(&value));
                        self.$name = Some(value);
                    }
                )*)*
            }

            /// Removes the values that are out of bounds, so that their defaults apply. Returns the names and bounds of
            /// these settings.
            fn drop_out_of_bounds(&mut self) -> Vec<(&'static str, &'static str, &'static str)> {
                let mut dropped = Vec::new();
                $($(
                    $(
                        if self.$name.as_ref().is_some_and(|value| !Value::within(value, $low, $high)) {
                            self.$name = None;
                            dropped.push((stringify!($name), $low, $high));
                        }
                    )?
                )*)*
                dropped
            }

            /// Adds the defaults.
            fn complete(self, origins: Origins) -> Config {
                Config {
                    $($( $name: settings_table!(@take $kind self.$name $(, $default)?), )*)*
                    origins,
                    warnings: Vec::new(),
                    notes: Vec::new(),
                    dual_stack: Vec::new(),
                    has_default_data_dir: false,
                }
            }
        }

        impl Config {
            /// Returns the value of the setting `name` as text, if it has one.
            fn shown(&self, name: &str) -> Option<String> {
                match name {
                    $($( stringify!($name) => settings_table!(@each $kind self.$name, Value::show), )*)*
                    _ => None,
                }
            }
        }

        impl Serialize for Effective<'_> {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let mut map = serializer.serialize_map(Some(SETTINGS.len()))?;
                $($( map.serialize_entry(stringify!($name), &settings_table!(@each $kind self.0.$name, Value::json))?; )*)*
                map.end()
            }
        }
    };
}
pub(super) use settings_table;

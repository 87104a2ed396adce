//! The syntax of libpq's connection strings: a URL, or `keyword=value` pairs. Both yield the same parameters.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;

use crate::arbiter::error::UrlError;
use crate::arbiter::url::starts_with_keyword;

/// The values by their keywords. They are bytes, because a password need not be UTF-8.
#[derive(Default)]
pub(super) struct Parameters(BTreeMap<String, Vec<u8>>);

impl Parameters {
    /// Parses `USER:PASSWORD@HOST:PORT,…/DATABASE` and `NAME=VALUE&…`. The query overrides the base.
    pub(super) fn from_url(base: &str, query: &str) -> Result<Self, UrlError> {
        let (login, place) = base.split_once('@').unwrap_or(("", base));
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let (servers, database) = place.split_once('/').unwrap_or((place, ""));
        let mut hosts = Vec::new();
        let mut ports = Vec::new();
        for server in servers.split(',') {
            let (host, port) = split_server(server)?;
            hosts.push(host);
            ports.push(port);
        }

        let mut parameters = Self::default();
        parameters.set("user", decode(user))?;
        parameters.set("password", decode(password))?;
        parameters.set("host", decode(&hosts.join(",")))?;
        parameters.set("port", decode(&ports.join(",")))?;
        parameters.set("dbname", decode(database))?;
        parameters.add_query(query)?;
        Ok(parameters)
    }

    /// Parses `host=db password='a b'`.
    pub(super) fn from_keywords(text: &str) -> Result<Self, UrlError> {
        let mut parameters = Self::default();
        let mut rest = text.trim_ascii_start();
        while !rest.is_empty() {
            let (name, after_name) = rest.split_once('=').ok_or(UrlError::NoValue)?;
            let name = name.trim_ascii_end();
            let start = after_name.trim_ascii_start();
            // To libpq, `host= password=secret` names a host. That one would be shown.
            let takes_next_pair = start.len() < after_name.len() && starts_with_keyword(start);
            if name.contains(char::is_whitespace) || takes_next_pair {
                return Err(UrlError::NoValue);
            }

            let (value, after_value) = split_value(start)?;
            parameters.set(name, value.into_bytes())?;
            rest = after_value.trim_ascii_start();
        }
        Ok(parameters)
    }

    /// Adds a parameter, unless the string has it, even with an empty value. Returns whether it was added.
    pub(super) fn set_default(&mut self, name: &str, value: String) -> bool {
        let is_missing = !self.0.contains_key(name);
        if is_missing {
            self.0.insert(name.to_owned(), value.into_bytes());
        }
        is_missing
    }

    /// Removes a parameter. An empty value selects the default, as a missing one does.
    pub(super) fn take_bytes(&mut self, name: &str) -> Option<Vec<u8>> {
        self.0.remove(name).filter(|value| !value.is_empty())
    }

    /// Does the same for a text.
    pub(super) fn take(&mut self, name: &str) -> Option<String> {
        self.take_bytes(name).map(|value| String::from_utf8_lossy(&value).into_owned())
    }

    /// Removes a parameter that has one of a few values. An empty value is rejected, because the default may be weaker.
    pub(super) fn choose(
        &mut self,
        name: &'static str,
        choices: &'static [&'static str],
    ) -> Result<Option<&'static str>, UrlError> {
        let Some(value) = self.0.remove(name) else { return Ok(None) };
        match choices.iter().find(|choice| choice.as_bytes() == value) {
            Some(choice) => Ok(Some(choice)),
            None => Err(UrlError::UnknownChoice { name, choices }),
        }
    }

    /// Returns the parameters that nobody has taken.
    pub(super) fn into_rest(self) -> BTreeMap<String, Vec<u8>> {
        self.0
    }

    fn add_query(&mut self, query: &str) -> Result<(), UrlError> {
        let mut pairs = Vec::new();
        for pair in query.split_terminator('&') {
            let (name, value) = pair.split_once('=').ok_or(UrlError::NoValue)?;
            pairs.push((percent_decode_str(name).decode_utf8_lossy(), value));
        }
        for (name, value) in &pairs {
            self.set(name, decode(value))?;
        }

        // `host=a&host=b` is a list to tokio-postgres. libpq keeps only the last, which would end a failover silently.
        let all = |wanted: &str| -> Vec<&str> {
            pairs.iter().filter(|(name, _)| name == wanted).map(|(_, value)| *value).collect()
        };
        if all("host").len() > 1 {
            for name in ["host", "hostaddr", "port"] {
                let values = all(name);
                if !values.is_empty() {
                    self.set(name, decode(&values.join(",")))?;
                }
            }
        }
        Ok(())
    }

    /// The last value counts, also among the spellings of one parameter.
    fn set(&mut self, name: &str, value: Vec<u8>) -> Result<(), UrlError> {
        if value.contains(&0) {
            return Err(UrlError::ZeroByte(name.to_owned()));
        }

        let (name, value) = match (name, value.as_slice()) {
            ("ssl", b"true") | ("requiressl", b"1") => ("sslmode", b"require".to_vec()),
            ("requiressl", b"0") => ("sslmode", b"prefer".to_vec()),
            ("ssl", _) => return Err(UrlError::UnknownChoice { name: "ssl", choices: &["true"] }),
            ("requiressl", _) => {
                return Err(UrlError::UnknownChoice { name: "requiressl", choices: &["0", "1"] });
            }
            _ => (name, value),
        };
        self.0.insert(name.to_owned(), value);
        Ok(())
    }
}

fn decode(text: &str) -> Vec<u8> {
    percent_decode_str(text).collect()
}

/// Splits `HOST:PORT` or `[ADDRESS]:PORT`. Each part may be missing.
fn split_server(server: &str) -> Result<(&str, &str), UrlError> {
    let Some(bracketed) = server.strip_prefix('[') else {
        return Ok(server.split_once(':').unwrap_or((server, "")));
    };
    bracketed
        .split_once("]:")
        .or_else(|| Some((bracketed.strip_suffix(']')?, "")))
        .ok_or(UrlError::Invalid { name: "host", advice: "write an IPv6 address as [ADDRESS]:PORT" })
}

/// Returns the value at the start of a text, without its quotes and backslashes, and the rest of the text.
fn split_value(text: &str) -> Result<(String, &str), UrlError> {
    let quoted = text.strip_prefix('\'');
    let mut letters = quoted.unwrap_or(text).chars();
    let mut value = String::new();
    loop {
        match letters.next() {
            Some('\\') => value.extend(letters.next()),
            Some('\'') if quoted.is_some() => break,
            Some(letter) if quoted.is_none() && letter.is_ascii_whitespace() => break,
            Some(letter) => value.push(letter),
            None if quoted.is_some() => return Err(UrlError::OpenQuote),
            None => break,
        }
    }
    Ok((value, letters.as_str()))
}

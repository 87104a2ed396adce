//! Splits a connection string, so that tumen can take its own parameters and `tokio_postgres::Config` parses the rest.
//!
//! `Config` can't be given the whole string, because it rejects the TLS parameters. It would also add `?host=` to the hosts of
//! a URL, where libpq replaces them, and so lead a node to another database.

use std::borrow::Cow;

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use tokio_postgres::Config;

use super::describe;
use crate::arbiter::error::UrlError;
use crate::arbiter::url::starts_with_keyword;

#[derive(Default)]
pub(super) struct Parameters {
    /// `HOST:PORT,…` of a URL.
    servers: String,
    /// The URL without its servers and its query: `USER:PASSWORD@/DATABASE`.
    login: String,
    /// In the order of the string.
    pairs: Vec<Pair>,
}

struct Pair {
    name: String,
    value: String,
    /// The name may then be a part of the password, so no error shows it.
    follows_password: bool,
}

impl Parameters {
    /// Splits `USER:PASSWORD@HOST:PORT,…/DATABASE` and `NAME=VALUE&…`.
    pub(super) fn from_url(base: &str, query: &str) -> Result<Self, UrlError> {
        let (user, place) = base.split_at(base.find('@').map_or(0, |at| at + 1));
        let (servers, database) = place.split_once('/').unwrap_or((place, ""));
        let login = format!("{user}/{database}");

        let mut parameters = Self { servers: servers.to_owned(), login, pairs: Vec::new() };
        for pair in query.split_terminator('&') {
            let (name, value) = pair.split_once('=').ok_or(UrlError::NoValue)?;
            parameters.push(&decode(name)?, &decode(value)?);
        }
        Ok(parameters)
    }

    /// Splits `host=db password='a b'`.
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
            // Only in a URL do several `host` parameters form a list.
            parameters.take(name);
            parameters.push(name, &value);
            rest = after_value.trim_ascii_start();
        }
        Ok(parameters)
    }

    /// Adds a parameter, unless the string has it, even with an empty value. Returns whether it was added.
    pub(super) fn set_default(&mut self, name: &str, value: String) -> bool {
        let is_missing = self.pairs.iter().all(|pair| pair.name != name);
        if is_missing {
            self.pairs.push(Pair { name: name.to_owned(), value, follows_password: false });
        }
        is_missing
    }

    /// Removes a parameter, and returns its last value. An empty value selects the default, as a missing one does.
    pub(super) fn take(&mut self, name: &str) -> Option<String> {
        self.take_all(name).pop().filter(|value| !value.is_empty())
    }

    /// Removes a parameter that has one of a few values. An empty value is rejected, because the default may be weaker.
    pub(super) fn choose(
        &mut self,
        name: &'static str,
        choices: &'static [&'static str],
    ) -> Result<Option<&'static str>, UrlError> {
        let Some(value) = self.take_all(name).pop() else { return Ok(None) };
        match choices.iter().find(|choice| **choice == value) {
            Some(choice) => Ok(Some(choice)),
            None => Err(UrlError::UnknownChoice { name, choices }),
        }
    }

    /// Removes `host`, `hostaddr` and `port`. Returns the servers of the URL itself, and then those of these parameters.
    pub(super) fn take_servers(&mut self) -> Result<(Config, Config), UrlError> {
        let mut query = String::from("?");
        for name in ["host", "hostaddr", "port"] {
            for list in self.take_all(name) {
                query.extend(list.split(',').map(|item| encode(name, item)));
            }
        }
        Ok((parse(&self.servers)?, parse(&query)?))
    }

    /// Parses all that nobody has taken.
    pub(super) fn into_config(self) -> Result<Config, UrlError> {
        let mut url = format!("{}?", self.login);
        for Pair { name, value, follows_password } in self.pairs {
            let pair = encode(&name, &value);
            if follows_password && parse(&format!("?{pair}")).is_err() {
                return Err(UrlError::AfterPassword);
            }
            url.push_str(&pair);
        }
        parse(&url)
    }

    fn take_all(&mut self, name: &str) -> Vec<String> {
        self.pairs.extract_if(.., |pair| pair.name == name).map(|pair| pair.value).collect()
    }

    fn push(&mut self, name: &str, value: &str) {
        let (name, value) = match (name, value) {
            ("ssl", "true") | ("requiressl", "1") => ("sslmode", "require"),
            // To libpq this is the system's default, but the client would pass it to the system.
            ("keepalives_count", "0") => return,
            ("keepalives_count", count) => ("keepalives_retries", count),
            other => other,
        };
        let follows_password = self.pairs.last().is_some_and(|pair| pair.name == "password");
        self.pairs.push(Pair { name: name.to_owned(), value: value.to_owned(), follows_password });
    }
}

/// Parses a URL after its scheme. The client's errors name a parameter, but never its value.
fn parse(url: &str) -> Result<Config, UrlError> {
    format!("postgres://{url}").parse().map_err(|err| UrlError::RejectedByClient(describe(&err)))
}

fn encode(name: &str, value: &str) -> String {
    format!(
        "{}={}&",
        utf8_percent_encode(name, NON_ALPHANUMERIC),
        utf8_percent_encode(value, NON_ALPHANUMERIC)
    )
}

fn decode(text: &str) -> Result<Cow<'_, str>, UrlError> {
    let advice = "it must be UTF-8, with % written as %25";
    percent_decode_str(text).decode_utf8().map_err(|_| UrlError::Invalid { name: "parameter", advice })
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

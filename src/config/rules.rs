//! The rules between settings, and the pass that checks them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tumen_actors::platform;
use tumen_core::NodeName;
use tumen_core::assignment::strategies;
use tumen_core::cluster::consensus::lease;
use tumen_core::cluster::membership::sides::SplitPolicy;
use tumen_core::cluster::placement::snapshot::Mode;
use tumen_core::sorting::SharedSort;

use super::HttpTls;
use super::layer::find_setting;
use super::value::SECRET_LEN_GOOD;
use super::{
    Address, Config, ConfigErrors, Http, Layer, Listen, Origin, Origins, Partial, Problem, SETTINGS, Secret,
    Seed, Setting, Source, Value, Warning, log_filter, path, secret_file,
};
#[cfg(feature = "http")]
use crate::text::cleaned;

/// Difference between the cluster port and the HTTP port if only the HTTP port is configured.
const LISTEN_ABOVE_HTTP: u16 = 10_000;

/// Default address of the cluster port if neither port is configured.
const LISTEN_DEFAULT: (&str, u16) = ("127.0.0.1", 7100);

pub(super) fn resolve(mut layers: Vec<Layer>) -> Result<Config, ConfigErrors> {
    layers.shared_sort_by(|a, b| a.source.cmp(&b.source));
    let own_strategies: Vec<String> = layers.iter().flat_map(|layer| layer.strategies.clone()).collect();

    let mut validator = Validator::default();
    let mut values = validator.merge_layers(layers);
    validator.check_bounds(&mut values);
    let has_arbiter = values.arbiter.is_some() || validator.invalid.contains(&"arbiter");
    complete_fleet_node(&mut values, has_arbiter);
    validator.check_name(&mut values);
    validator.read_secrets(&mut values);
    if !cfg!(feature = "http") {
        validator.reject_http(&mut values);
    }
    validator.choose_listen_address(&mut values);

    if values.consistency.is_some_and(SplitPolicy::is_available) {
        values.mode.get_or_insert(Mode::Async);
    }

    let has_lease = values.lease.is_some();
    let mut config = values.complete(validator.origins.clone());
    if !has_lease {
        // This applies until a snapshot records a lease.
        config.lease = lease::DEFAULT_LENGTH.max(config.lease_min());
    }

    let mut config = validator.check_addresses(config);
    validator.restrict_caller(&mut config);
    validator.check_intervals(&config);
    validator.check_cluster_settings(&mut config, &own_strategies);
    validator.check_consistency(&config);
    validator.check_paths(&config);
    validator.check_disk_and_memory(&config);
    validator.check_log_filter(&mut config);
    validator.check_expected_nodes(&config);
    validator.check_security(&config);

    if validator.problems.is_empty() {
        config.warnings = validator.warnings;
        config.notes = validator.notes;
        config.dual_stack = validator.dual_stack;
        Ok(config)
    } else {
        // No node will start and read the remaining files, so their problems are listed here.
        validator.problems.extend(config.check_files().err().into_iter().flat_map(|errors| errors.0));
        Err(ConfigErrors(validator.problems))
    }
}

/// Completes the settings that all nodes of a fleet share: they have `bootstrap_expect` or an arbiter, and neither a name nor a
/// disk. Such a node takes the name of its host, and listens at the port at which it looks for the others.
fn complete_fleet_node(values: &mut Partial, has_arbiter: bool) {
    let expects_others = has_arbiter || values.bootstrap_expect.is_some();
    if values.name.is_some() || values.data_dir.is_some() || !expects_others {
        return;
    }
    values.name = platform::host_name().and_then(|host| NodeName::new(&host).ok());

    let port = match values.join.as_ref().and_then(|seeds| seeds.first()) {
        Some(Seed::Cluster(seed)) if !seed.is_loopback() => seed.port,
        None if has_arbiter => LISTEN_DEFAULT.1,
        _ => return,
    };
    // Without a cookie the address is narrowed to loopback later.
    values.listen.get_or_insert_with(|| Listen(Address::new("", port)));
}

/// The setting with which a rule compares another one.
#[derive(Clone, Copy)]
struct Neighbour<'a> {
    config: &'a Config,
    name: &'a str,
}

/// State of the pass.
#[derive(Default)]
struct Validator {
    origins: Origins,
    problems: Vec<Problem>,
    warnings: Vec<Warning>,
    notes: Vec<String>,
    dual_stack: Vec<&'static str>,
    /// Settings that have a problem already. Rules skip them, because a second message would only repeat the first.
    invalid: Vec<&'static str>,
}

impl Validator {
    fn merge_layers(&mut self, layers: Vec<Layer>) -> Partial {
        let mut values = Partial::default();
        for layer in layers {
            if layer.has_automatic_lease {
                values.lease = None;
                self.origins.remove("lease");
            }

            let Layer { source, values: stronger, origins, unparsed, problems, warnings, .. } = layer;
            self.problems.extend(problems);
            self.warnings.extend(warnings);
            self.invalid.extend(unparsed);
            values.override_with(stronger, |name, shown| {
                let typed = || Origin::typed(source.clone(), setting(name), shown);
                self.origins.insert(name, origins.get(name).cloned().unwrap_or_else(typed));
            });
        }
        values
    }

    fn check_bounds(&mut self, values: &mut Partial) {
        for (name, low, high) in values.drop_out_of_bounds() {
            let subject = self.subject(name, None);
            self.add_problem(name, format!("{subject} must be from {low} to {high}"));
        }
    }

    fn check_name(&mut self, values: &mut Partial) {
        if values.name.is_none() {
            if !self.invalid.contains(&"name") {
                let how = "set --name, NODE_ID, or name in the file, to a different value on each node";
                self.add_problem("name", format!("the node has no name; {how}"));
            }
            values.name = NodeName::new("nameless").ok();
        }
    }

    fn read_secrets(&mut self, values: &mut Partial) {
        let Partial { cookie, cookie_file, http_token, http_token_file, .. } = values;
        self.read_secret("cookie", cookie, "cookie_file", cookie_file.as_deref());
        self.read_secret("http_token", http_token, "http_token_file", http_token_file.as_deref());
    }

    /// Reads the secret from its file if a stronger source sets the file than the secret.
    fn read_secret(
        &mut self,
        name: &'static str,
        secret: &mut Option<Secret>,
        file_name: &'static str,
        file: Option<&Path>,
    ) {
        let source = |name: &str| self.origins.get(name).map(|origin| &origin.source);
        let path = match (source(name), source(file_name), file) {
            (_, _, Some(path)) if is_file_used(&self.origins, name, file_name) => path,
            (Some(secret_source), Some(file_source), Some(_)) if secret_source == file_source => {
                let a = self.subject(name, None);
                let b = self.subject(file_name, None);
                return self.add_problem(name, format!("{b} and {a} are both set; remove one of them"));
            }
            _ => return self.check_given_secret(name, secret.as_ref()),
        };

        match secret_file::read(path) {
            Ok(file) => {
                if file.is_open_to_others {
                    self.warnings.push(Warning::ReadableSecret { path: path.to_owned() });
                }
                self.notes.extend(file.notes);
                *secret = Some(file.secret);
                self.check_length(name, secret.as_ref());
            }
            Err(err) => {
                let subject = self.subject(file_name, None);
                self.add_problem(name, format!("{subject} {err}"));
            }
        }
    }

    /// Checks a secret that a source contains itself.
    fn check_given_secret(&mut self, name: &'static str, secret: Option<&Secret>) {
        if let Some(doubt) = secret.and_then(|secret| secret_file::doubt_about(secret.expose())) {
            self.notes.push(format!("{} {doubt}", self.subject(name, None)));
        }
        self.check_length(name, secret);
    }

    fn check_length(&mut self, name: &'static str, secret: Option<&Secret>) {
        let Some(secret) = secret else { return };
        if name == "cookie"
            && let Err(reason) = check_cookie(secret)
        {
            self.add_problem(name, format!("the cookie {reason}"));
        }
        self.warnings.extend(short_token_warning(name, secret));
    }

    /// Rejects the settings that a program without the feature `http` could only ignore.
    fn reject_http(&mut self, values: &mut Partial) {
        let has_port = values.http.take_if(|http| matches!(http, Http::At(_))).is_some();
        let joins_by_http = values.join.iter().flatten().any(|seed| matches!(seed, Seed::Http(_)));
        let has_known_nodes = values.known_nodes.as_ref().is_some_and(|seeds| !seeds.is_empty());

        for (name, is_used, remedy) in [
            ("http", has_port, "remove the setting"),
            ("join", joins_by_http, "list only cluster ports"),
            ("known_nodes", has_known_nodes, "list cluster ports in `join`"),
        ] {
            if is_used {
                let subject = self.subject(name, None);
                self.add_problem(
                    name,
                    format!(
                        "{subject} has an HTTP address, but this program was built without tumen's Cargo feature `http`; \
                         enable the feature, or {remedy}"
                    ),
                );
            }
        }
    }

    /// If only the HTTP port is configured, the cluster port has a fixed distance from it.
    fn choose_listen_address(&mut self, values: &mut Partial) {
        if values.listen.is_some() {
            return;
        }
        let listen = match &values.http {
            Some(Http::At(Address { host, port: 0 })) => Some(Address::new(host.clone(), 0)),
            Some(Http::At(Address { host, port })) => {
                port.checked_add(LISTEN_ABOVE_HTTP).map(|port| Address::new(host.clone(), port))
            }
            Some(Http::Off) | None if values.arbiter.is_some() => Some(Address::new("", LISTEN_DEFAULT.1)),
            Some(Http::Off) | None => Some(Address::new(LISTEN_DEFAULT.0, LISTEN_DEFAULT.1)),
        };
        if listen.is_none() && !self.invalid.contains(&"listen") {
            let http = self.subject("http", None);
            self.add_problem(
                "listen",
                format!(
                    "{http} is too high for the default cluster port, which is {LISTEN_ABOVE_HTTP} higher; set --listen"
                ),
            );
        }
        values.listen = Some(Listen(listen.unwrap_or_else(|| Address::new(LISTEN_DEFAULT.0, 0))));
    }

    /// Restricts each port to this machine unless a secret protects it.
    fn check_addresses(&mut self, mut config: Config) -> Config {
        let cookie = config.cookie.is_some() || self.invalid.contains(&"cookie");
        let token = config.http_token.is_some() || self.invalid.contains(&"http_token");
        if !cookie {
            self.warnings.push(Warning::LoopbackOnly);
        }
        self.restrict_to_loopback("listen", &mut config.listen.0, cookie, "cookie_file");
        if let Http::At(http) = &mut config.http {
            self.restrict_to_loopback("http", http, token, "http_token_file");
        }

        if let Some(http) = config.http.address() {
            let listen = &config.listen.0;
            let same_host = listen.host == http.host || listen.is_unspecified() || http.is_unspecified();
            if listen.port == http.port && listen.port != 0 && same_host {
                self.require(&config, false, "listen", "must have a different port than", "http");
            }
        }

        // Splits the seeds by kind.
        let (http, cluster) =
            config.join.drain(..).partition::<Vec<_>, _>(|seed| matches!(seed, Seed::Http(_)));
        config.join = cluster;
        for seed in http {
            if let Seed::Http(address) = seed {
                let seed = super::HttpSeed(address);
                if !config.known_nodes.contains(&seed) {
                    config.known_nodes.push(seed);
                }
            }
        }

        config
    }

    fn restrict_to_loopback(
        &mut self,
        name: &'static str,
        address: &mut Address,
        is_protected: bool,
        secret: &'static str,
    ) {
        if address.is_loopback() {
            return;
        }

        if is_protected {
            if address.host.is_empty() {
                "0.0.0.0".clone_into(&mut address.host);
                self.dual_stack.push(name);
            }
            return;
        }

        if !self.origins.contains_key(name) {
            // No source sets this port. It takes the host of the other port if the secrets permit that.
            "127.0.0.1".clone_into(&mut address.host);
            return;
        }

        let subject = self.subject(name, None);
        let secret = self.spelling(secret, name);
        if address.is_unspecified() {
            "127.0.0.1".clone_into(&mut address.host);
            self.warnings.push(Warning::Narrowed { subject, taken: address.clone(), secret });
        } else {
            let local = Address::new("127.0.0.1", address.port);
            self.add_problem(
                name,
                format!("{subject} accepts connections from other machines, which requires a secret; set {secret}, or use {local}"),
            );
        }
    }

    /// A caller may share its sources with the other nodes, so their settings cause only a warning.
    fn restrict_caller(&mut self, config: &mut Config) {
        if !config.caller {
            return;
        }
        for name in
            ["weight", "data_dir", "bootstrap_expect"].into_iter().filter(|name| config.is_given(name))
        {
            let subject = self.subject(name, None);
            self.warnings.push(Warning::NoEffect {
                subject,
                other: "data and a vote, and a caller has neither".into(),
            });
        }
        config.weight = 0;
        config.bootstrap_expect = None;
    }

    fn check_intervals(&mut self, c: &Config) {
        let twice = |time: Duration| time.saturating_mul(2);
        let min = c.election_timeout_min;
        let max = c.election_timeout_max;
        self.require(
            c,
            min >= twice(c.heartbeat),
            "election_timeout_min",
            "must be at least twice",
            "heartbeat",
        );
        self.require(c, max > min, "election_timeout_max", "must exceed", "election_timeout_min");
        // A heartbeat that is too long for both timeouts is one mistake.
        let has_six = max >= c.heartbeat.saturating_mul(6) || min < twice(c.heartbeat);
        self.require(c, has_six, "election_timeout_max", "must be at least six times", "heartbeat");
        self.require(c, c.lease >= c.lease_min(), "lease", "must be at least twice", "election_timeout_max");
        self.require(c, c.stop_deadline > c.lease, "stop_deadline", "must exceed", "lease");

        let probe = c.probe_interval;
        let gossip = c.gossip_interval.saturating_mul(3);
        self.require(c, probe >= twice(c.probe_rtt), "probe_interval", "must be at least twice", "probe_rtt");
        self.require(c, c.suspicion >= probe, "suspicion", "must be at least", "probe_interval");
        self.require(
            c,
            c.suspicion >= gossip,
            "suspicion",
            "must be at least three times",
            "gossip_interval",
        );

        let node = c.handover_max;
        let all = c.handover_total;
        self.require(c, all >= node, "handover_total", "must be at least", "handover_max");

        let first = c.join_window;
        let busy = c.join_window_busy;
        let most = c.join_window_max;
        self.require(c, busy >= first, "join_window_busy", "must be at least", "join_window");
        self.require(c, most >= busy, "join_window_max", "must be at least", "join_window_busy");
    }

    fn check_cluster_settings(&mut self, config: &mut Config, own_strategies: &[String]) {
        if !own_strategies.contains(&config.strategy) {
            config.strategy = built_in_spelling(&config.strategy).to_owned();
        }
        let known = strategies::NAMES.iter().copied().chain(own_strategies.iter().map(String::as_str));
        if !self.invalid.contains(&"strategy") && !known.clone().any(|name| name == config.strategy) {
            let subject = self.subject("strategy", None);
            let known = known.collect::<Vec<_>>().join(", ");
            self.add_problem("strategy", format!("{subject} is not a known strategy; choose one of {known}"));
        }
        let wide_enough = config.partitioner.validate(config.partitions).is_ok();
        let relation = "must contain at least as many numbers as";
        self.require(config, wide_enough, "partitioner", relation, "partitions");
    }

    fn check_consistency(&mut self, config: &Config) {
        let available = config.consistency.is_available();
        let fits = !available || config.mode == Mode::Async;
        self.require(
            config,
            fits,
            "consistency",
            "requires mode async, because the sides of a network partition cannot wait for each other, and conflicts with",
            "mode",
        );
        if available && config.data_dir.is_some() && !self.invalid.contains(&"data_dir") {
            let subject = self.subject("data_dir", None);
            let reason = "each side of a network partition would keep its own data on disk";
            self.add_problem(
                "data_dir",
                format!("{subject} conflicts with consistency available, because {reason}; remove it, or choose --consistency majority"),
            );
        }
        if !available && config.is_given("conflicts") {
            let subject = self.subject("conflicts", None);
            self.warnings.push(Warning::NoEffect { subject, other: "consistency available".into() });
        }
    }

    fn check_paths(&mut self, config: &Config) {
        for name in SETTINGS.iter().filter(|it| it.shape == PathBuf::SHAPE).map(|it| it.name) {
            let Some(text) = config.shown(name) else { continue };
            let Some(flaw) = path::flaw(&text) else { continue };

            let subject = self.subject(name, None);
            if Path::new(&text).exists() {
                self.notes.push(format!("{subject} {flaw}; it exists under this name, so the node uses it"));
            } else if name.ends_with("_dir") {
                // A missing file is reported when it is read, but a directory would be created.
                let how = "correct it, or create the directory if this name is meant";
                self.add_problem(name, format!("{subject} {flaw}; {how}"));
            }
        }
    }

    fn check_disk_and_memory(&mut self, config: &Config) {
        let has_grace = config.is_given("rejoin_grace") && !config.rejoin_grace.is_zero();
        for (name, is_set) in [("rejoin_grace", has_grace), ("disk_limit", config.disk_limit.is_some())] {
            if is_set && !config.expects_data_dir() {
                let subject = self.subject(name, None);
                let other = self.spelling("data_dir", name);
                self.warnings.push(Warning::NoEffect { subject, other });
            }
        }

        if config.memory_only && config.data_dir.is_some() && !config.caller {
            let subject = self.subject("memory_only", None);
            let other = self.spelling("data_dir", "memory_only");
            self.notes.push(format!("{subject} has no effect, because {other} is set"));
        }

        if config.memory_limit.is_some() && config.memory_budget > config.memory_limit {
            let budget = self.subject("memory_budget", None);
            let limit = self.subject("memory_limit", None);
            self.notes.push(format!("{budget} is a part of {limit}, but exceeds it; lower the budget"));
        }
    }

    fn check_log_filter(&mut self, config: &mut Config) {
        let subject = self.subject("log_filter", None);
        if let Some(reason) = log_filter::mistake(&config.log_filter) {
            // Other programs read the same variable by their own rules, and this one may not use the filter at all.
            if self.spelling("log_filter", "log_filter") != "RUST_LOG" {
                return self
                    .add_problem("log_filter", format!("{subject} is not a valid log filter: {reason}"));
            }
            self.notes.push(format!("{subject} is ignored, and the default filter applies: {reason}"));
            setting("log_filter").default.unwrap_or_default().clone_into(&mut config.log_filter);
        }
    }

    /// Rejects half a configuration, with which a node would be less protected than its operator believes.
    fn check_security(&mut self, config: &Config) {
        const FILES: [&str; 3] = ["tls_ca_file", "tls_cert_file", "tls_key_file"];
        if let Some(given) = FILES.into_iter().chain(["tls_mode"]).find(|name| config.is_given(name)) {
            for missing in FILES.into_iter().filter(|name| !config.is_given(name)) {
                self.add_problem(
                    missing,
                    format!("{} requires {}", self.subject(given, None), self.spelling(missing, given)),
                );
            }
        }

        let is_exposed =
            config.http.address().is_some_and(|http| !http.is_loopback()) && config.http_token.is_some();
        let is_declared =
            FILES.iter().any(|name| config.is_given(name)) || self.invalid.contains(&"http_tls");
        if is_exposed && !is_declared && config.http_tls == HttpTls::Required {
            let source = if config.is_given("http") { "http" } else { "listen" };
            let certificate = self.spelling("tls_cert_file", source);
            let http_tls = self.spelling("http_tls", source);
            self.add_problem(
                "http",
                format!(
                    "the HTTP port is open to other machines, so its tokens would cross the network in plain text; set \
                     {certificate}, or set {http_tls} to optional if a proxy, a mesh or a private network protects them"
                ),
            );
        }

        for name in ["http_client_token_file", "http_read_token_file", "http_write_token_file"] {
            if config.is_given(name) && config.http_token.is_none() && !self.invalid.contains(&"http_token") {
                let subject = self.subject(name, None);
                let other = self.spelling("http_token_file", name);
                self.add_problem(name, format!("{subject} requires {other} for the role operate"));
            }
        }

        for name in ["join", "known_nodes"] {
            let subject = self.subject(name, None);
            if subject.to_ascii_lowercase().contains("https://") && config.http_scheme() != "https" {
                let other = self.spelling("tls_cert_file", name);
                self.add_problem(name, format!("{subject} requires {other}"));
            }
        }
    }

    fn check_expected_nodes(&mut self, config: &Config) {
        if let Some(nodes) = config.bootstrap_expect {
            self.warnings.extend(config.warnings_for(nodes));
        }
    }

    /// Adds a problem if a rule does not hold, unless one of both settings has a problem already. The message contains both
    /// settings and values, in the notations of their sources.
    fn require(
        &mut self,
        config: &Config,
        holds: bool,
        name: &'static str,
        relation: &str,
        other: &'static str,
    ) {
        if holds || self.invalid.contains(&name) || self.invalid.contains(&other) {
            return;
        }
        let subject = self.subject(name, Some(Neighbour { config, name: other }));
        let neighbour = self.spelling(other, name);
        let value = config.shown(other).unwrap_or_default();
        let default = if self.origins.contains_key(other) { "" } else { ", the default" };
        self.problems.push(Problem::new(format!("{subject} {relation} {neighbour} ({value}{default})")));
    }

    /// Returns the setting with its value. A setting with its default value has the notation of its neighbour's source.
    fn subject(&self, name: &str, neighbour: Option<Neighbour<'_>>) -> String {
        match (self.origins.get(name), neighbour) {
            (Some(origin), _) => origin.subject(setting(name)),
            (None, Some(Neighbour { config, name: other })) => {
                let value = config.shown(name).unwrap_or_default();
                let line = self.origins.get(other).map(Origin::line).unwrap_or_default();
                format!("{line}{} ({value}, the default)", self.spelling(name, other))
            }
            (None, None) => setting(name).flag(),
        }
    }

    /// Returns the setting's name. A setting with its default value has the notation of its neighbour's source.
    fn spelling(&self, name: &str, neighbour: &str) -> String {
        match (self.origins.get(name), self.origins.get(neighbour)) {
            (Some(origin), _) => origin.spelling(setting(name)),
            (None, Some(neighbour)) => neighbour.source.spell(setting(name)),
            (None, None) => Source::Flag.spell(setting(name)),
        }
    }

    fn add_problem(&mut self, name: &'static str, text: String) {
        self.problems.push(Problem::new(text));
        self.invalid.push(name);
    }
}

/// Returns a value of `tumen cluster set` in the spelling that a node's flag would give it.
#[cfg(feature = "http")]
pub(crate) fn cluster_value(name: &str, text: &str) -> String {
    let text = cleaned(text);
    match name {
        "strategy" => built_in_spelling(text).to_owned(),
        // Its parser has to tell `1m` from `1M`.
        "lease" => text.to_owned(),
        _ => text.to_ascii_lowercase(),
    }
}

/// Returns the built-in strategy with this name in any case. Another name stays as it is.
fn built_in_spelling(strategy: &str) -> &str {
    strategies::NAMES.into_iter().find(|name| name.eq_ignore_ascii_case(strategy)).unwrap_or(strategy)
}

/// Returns whether a secret is read from its file, which is the case if a stronger source sets the file than the secret.
pub(super) fn is_file_used(origins: &Origins, name: &str, file_name: &str) -> bool {
    let source = |name: &str| origins.get(name).map(|origin| &origin.source);
    source(name) < source(file_name)
}

/// Rejects a short cookie, because anybody who has seen a handshake or the arbiter's record can try guesses offline. The
/// error continues a sentence about the cookie.
pub(super) fn check_cookie(cookie: &Secret) -> Result<(), String> {
    let Some(len) = short_len(cookie) else { return Ok(()) };
    Err(format!(
        "has only {len} bytes and can be guessed; use at least {SECRET_LEN_GOOD}, for example from `openssl rand -hex 32`"
    ))
}

/// Returns a warning if the setting is a token that is short enough to be guessed.
pub(super) fn short_token_warning(name: &str, secret: &Secret) -> Option<Warning> {
    let len = short_len(secret).filter(|_| name != "cookie")?;
    Some(Warning::ShortSecret { what: "HTTP token", len })
}

fn short_len(secret: &Secret) -> Option<usize> {
    secret.accepted().map(str::len).min().filter(|len| *len < SECRET_LEN_GOOD)
}

fn setting(name: &str) -> &'static Setting {
    find_setting(name).unwrap_or(&SETTINGS[0])
}

//! Backs up and restores a simulated cluster, with the requests of `tumen backup` and `tumen restore`.

use serde_json::{Value, json};
use tokio::time::sleep;
use tumen::__cli::salvage::{message_of_key, part_in};
use tumen::testing::TestCluster;
use tumen_core::entities::backup::ExportPart;
use tumen_core::partitions::session::keys::owners_of_entity;

use crate::SECOND;
use crate::http_client::http;

const ENTITIES: &str = "tumen.entities";
/// The subjects besides kinds and keys, in the order in which `--replace` deletes them.
const SUBJECTS: [&str; 3] = ["children", "meta", "config"];

/// The records of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Backup {
    /// The id of its cluster.
    cluster: String,
    pub(crate) is_one_moment: bool,
    /// Each kind with its lines.
    pub(crate) kinds: Vec<(String, String)>,
    /// The lines of [`SUBJECTS`].
    pub(crate) subjects: [String; 3],
    pub(crate) keys: String,
}

impl Backup {
    /// The lines of entities and their messages.
    fn entities(&self) -> impl Iterator<Item = &str> {
        self.kinds.iter().filter(|(kind, _)| kind == ENTITIES).flat_map(|(_, lines)| lines.lines())
    }

    /// Returns the names of its children, and the keys of its metadata and configuration.
    pub(crate) fn subject_keys(&self) -> Vec<Value> {
        self.subjects.iter().flat_map(|lines| lines.lines()).map(key_of).collect()
    }
}

/// What a restore does with the cluster's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Existing {
    /// There is none.
    Empty,
    Overwrite,
    Replace,
}

/// An operator at one node.
#[derive(Clone, Copy)]
pub(crate) struct Operator<'a> {
    cluster: &'a TestCluster,
    node: usize,
}

impl<'a> Operator<'a> {
    pub(crate) fn of(cluster: &'a TestCluster) -> Self {
        Self::at(cluster, cluster.numbers()[0])
    }

    pub(crate) const fn at(cluster: &'a TestCluster, node: usize) -> Self {
        Self { cluster, node }
    }

    /// Backs up all kinds that can be. As the command does, it begins again if a primary has lost its copy.
    pub(crate) async fn back_up(self) -> Backup {
        let mut failures = Vec::new();
        while failures.len() < 5 {
            match self.try_backup().await {
                Ok(backup) => return backup,
                Err(err) => failures.push(err),
            }
            sleep(2 * SECOND).await;
        }
        panic!("no backup: {failures:#?}");
    }

    pub(crate) async fn try_backup(self) -> Result<Backup, String> {
        let contents: Value = serde_json::from_str(&self.try_request("GET /backup", "").await?).unwrap();
        let taken: Value = serde_json::from_str(&self.try_request("POST /backup/cuts", "").await?).unwrap();
        let is_one_moment = taken["is_one_moment"] == true;
        let of_entities = taken["cut"].as_u64().map(|cut| format!("?cut={cut}")).unwrap_or_default();
        let of_others = if is_one_moment { of_entities.as_str() } else { "" };

        let mut kinds = Vec::new();
        for kind in contents["kinds"].as_array().unwrap().iter().filter(|it| it["backs_up"] == true) {
            let kind = kind["kind"].as_str().unwrap();
            let query = if kind == ENTITIES { &of_entities } else { of_others };
            let mut lines = String::new();
            for index in 0..contents["partitions"].as_u64().unwrap() {
                lines += &self.records(&format!("kinds/{kind}/partition-{index}{query}")).await?;
            }
            kinds.push((kind.to_owned(), lines));
        }

        let mut subjects = SUBJECTS.map(|_| String::new());
        for (subject, lines) in SUBJECTS.iter().zip(&mut subjects) {
            *lines = self.records(&format!("{subject}{of_others}")).await?;
        }
        let keys =
            if is_one_moment { self.records(&format!("keys{of_others}")).await? } else { String::new() };

        if let Some(cut) = taken["cut"].as_u64() {
            self.request(&format!("DELETE /backup/cuts/{cut}"), "").await;
        }
        let cluster = contents["id"].as_str().unwrap().to_owned();
        Ok(Backup { cluster, is_one_moment, kinds, subjects, keys })
    }

    pub(crate) async fn restore(self, backup: &Backup, existing: Existing) {
        let contents = self.json("GET /backup", "").await;
        let keeps_kinds = contents["kinds"].as_array().unwrap().len() > backup.kinds.len();
        let name = format!("{}@monday", backup.cluster);
        let begin = json!({ "backup": name, "overwrite": existing != Existing::Empty }).to_string();
        let mut id = self.json("POST /restore", &begin).await["id"].clone();
        if existing == Existing::Replace {
            self.delete(backup, &id, contents["partitions"].as_u64().unwrap()).await;
            if backup.is_one_moment && !keeps_kinds {
                self.request(&format!("DELETE /backup/keys?restore={id}"), "").await;
            }
            id = self.json("POST /restore", &begin).await["id"].clone();
        }

        self.request(&format!("DELETE /backup/messages?restore={id}"), "").await;
        let forgets_keys = existing == Existing::Overwrite || (existing == Existing::Replace && keeps_kinds);
        for (kind, lines) in &backup.kinds {
            self.request(
                &format!("POST /backup/kinds/{kind}?restore={id}&forget_keys={forgets_keys}"),
                lines,
            )
            .await;
        }
        if backup.is_one_moment {
            self.request(&format!("POST /backup/keys?restore={id}"), &backup.keys).await;
        }

        let existing = if existing == Existing::Empty { "keep" } else { "replace" };
        let [children, meta, config] = &backup.subjects;
        self.request(&format!("POST /backup/config?restore={id}&existing={existing}"), config).await;
        self.request(&format!("POST /backup/meta?restore={id}&existing={existing}"), meta).await;
        if backup.is_one_moment {
            self.request(&format!("POST /restore/restart?restore={id}"), "").await;
        }

        let id = self.json(&format!("POST /restore/children?restore={id}"), "").await["id"].clone();
        self.request(&format!("POST /backup/children?restore={id}&existing={existing}"), children).await;
        self.request(&format!("DELETE /restore?restore={id}"), "").await;
    }

    /// Restores one entity, and returns the report. `options` are the parameters of the request.
    pub(crate) async fn restore_entity(
        self,
        backup: &Backup,
        id: &str,
        options: &str,
    ) -> Result<Value, String> {
        let records: Vec<&str> = backup.entities().collect();
        let keys: Vec<&str> = backup.keys.lines().collect();
        self.post_entity(id, &records, Some(&keys), options).await
    }

    /// The same for an entity that is too large for one request.
    pub(crate) async fn restore_large_entity(
        self,
        backup: &Backup,
        id: &str,
        options: &str,
    ) -> Result<Value, String> {
        let mut records = Vec::new();
        let mut items = Vec::new();
        for line in backup.entities() {
            match ExportPart::decode(&part_in(line.as_bytes()).unwrap()).unwrap() {
                ExportPart::Items { id: owner, .. } if owner == id => items.push(line),
                ExportPart::Items { .. } => {}
                ExportPart::Record(_) | ExportPart::SentMessage { .. } => records.push(line),
            }
        }
        let (kind, key) = id.split_once('/').unwrap();
        let owners = owners_of_entity(kind, key).map(|owner| format!(r#""owner":"{owner:016x}""#));
        let keys: Vec<&str> =
            backup.keys.lines().filter(|line| owners.iter().any(|owner| line.contains(owner))).collect();

        let begin = json!({ "backup": format!("{}@monday+{id}", backup.cluster) }).to_string();
        let begun = self.try_json("POST /restore", &begin).await?;
        let restore = format!("restore={}", begun["id"]);
        if begun["stage"] == "children" {
            self.try_request(&format!("DELETE /restore?{restore}"), "").await?;
            return Err("an earlier attempt had the report".to_owned());
        }

        let (first_keys, other_keys): (Vec<&str>, Vec<&str>) =
            keys.iter().partition(|line| message_of_key(line.as_bytes()).is_some());
        let has_chosen = options.contains("_messages=true");
        self.post_entity(id, &records, Some(&first_keys), &format!("{restore}&keep_messages={has_chosen}"))
            .await?;
        for line in items {
            self.try_request(&format!("POST /backup/kinds/{ENTITIES}?{restore}"), line).await?;
        }
        self.try_request(&format!("POST /backup/keys?{restore}"), &other_keys.join("\n")).await?;
        let report = self.post_entity(id, &records, None, &format!("{options}&{restore}")).await?;

        let last = self.try_json(&format!("POST /restore/children?{restore}"), "").await?;
        self.try_request(&format!("DELETE /restore?restore={}", last["id"]), "").await?;
        Ok(report)
    }

    async fn post_entity(
        self,
        id: &str,
        records: &[&str],
        keys: Option<&[&str]>,
        options: &str,
    ) -> Result<Value, String> {
        let keys = keys.map_or_else(|| "null".to_owned(), |keys| format!("[{}]", keys.join(",")));
        let body = format!(r#"{{"entity":"{id}","records":[{}],"keys":{keys}}}"#, records.join(","));
        self.try_json(&format!("POST /backup/entity?{options}"), &body).await
    }

    async fn try_json(self, line: &str, body: &str) -> Result<Value, String> {
        Ok(serde_json::from_str(&self.try_request(line, body).await?).unwrap())
    }

    async fn delete(self, backup: &Backup, id: &Value, partitions: u64) {
        for (subject, saved) in SUBJECTS.iter().zip(&backup.subjects) {
            let saved: Vec<Value> = saved.lines().map(key_of).collect();
            let present = self.records(&format!("{subject}?restore={id}")).await.unwrap();
            let later: String =
                present.split_inclusive('\n').filter(|line| !saved.contains(&key_of(line))).collect();
            self.request(&format!("POST /backup/{subject}?restore={id}&existing=remove"), &later).await;
        }

        for (kind, _) in &backup.kinds {
            for index in 0..partitions {
                let clear = format!("POST /backup/kinds/{kind}/partition-{index}/clear?restore={id}");
                let mut cleared = self.json(&clear, "{}").await;
                while !cleared["after"].is_null() {
                    cleared = self.json(&clear, &cleared.to_string()).await;
                }
            }
        }
    }

    async fn records(self, subject: &str) -> Result<String, String> {
        let text = self.try_request(&format!("GET /backup/{subject}"), "").await?;
        let last_at = text.trim_end().rfind('\n').map_or(0, |at| at + 1);
        let (records, last) = text.split_at(last_at);
        if last.starts_with(r#"{"end""#) { Ok(records.to_owned()) } else { Err(format!("{subject}: {last}")) }
    }

    pub(crate) async fn json(self, line: &str, body: &str) -> Value {
        serde_json::from_str(&self.request(line, body).await).unwrap()
    }

    pub(crate) async fn request(self, line: &str, body: &str) -> String {
        self.try_request(line, body).await.unwrap()
    }

    pub(crate) async fn try_request(self, line: &str, body: &str) -> Result<String, String> {
        let (status, text) = http(self.cluster, self.node, line, &[], body).await;
        if status < 300 { Ok(text) } else { Err(format!("{line}: {status} {text}")) }
    }
}

fn key_of(line: &str) -> Value {
    let record: Value = serde_json::from_str(line).unwrap();
    record.get("key").unwrap_or(&record["name"]).clone()
}

use tumen::prelude::*;

#[derive(Default, Serialize, Deserialize)]
#[serde(crate = "tumen::__private::serde")]
struct Stock {
    count: u64,
    notes: Vec<String>,
    #[serde(skip)]
    calls: u64,
}

#[tumen::worker("stock", replicated)]
impl Stock {
    fn apply(&mut self, count: u64) {
        self.count += count;
    }

    fn add(&mut self, cx: &mut Context<Self>, count: u64) -> Result<u64> {
        cx.commit(self, count + self.notes.len() as u64)?;
        Ok(self.count)
    }

    fn assign(&mut self, _cx: &mut Context<Self>, count: u64) {
        self.count = count; //~ cannot assign
    }

    fn note(&mut self, cx: &mut Context<Self>, note: String) -> Result<()> {
        self.notes.push(note); //~ as mutable
        cx.commit(self, 0)
    }

    #[changes_skipped]
    fn count_call(&mut self, _cx: &mut Context<Self>) {
        self.calls += 1;
    }
}

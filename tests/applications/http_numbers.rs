//! A reply keeps the numbers that JSON can't represent.

use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::http_client::http;

#[derive(Default, Serialize, Deserialize)]
struct Gauge {
    reads: u32,
}

#[tumen::entity("gauge")]
impl Gauge {
    #[http]
    fn read(&mut self) -> Vec<Option<f64>> {
        self.reads += 1;
        vec![Some(f64::NAN), Some(f64::INFINITY), Some(f64::NEG_INFINITY), Some(1.5), None]
    }
}

#[tokio::test]
async fn nan_and_the_infinities_are_strings_in_a_reply() {
    let cluster = TestCluster::new(1).seed(1).start(|node| node.register::<Gauge>()).await;
    let (status, body) = http(&cluster, 0, "POST /entities/gauge/a/read", &[], "").await;
    assert_eq!(status, 200, "{body}");
    assert_eq!(body.trim(), r#"["NaN","inf","-inf",1.5,null]"#);
}

use tokio::time::sleep;
use tumen::testing::explore;

use super::*;

const PAUSE: Duration = Duration::from_millis(100);

/// The files are real, so a seed may not repeat its run.
#[tokio::test]
async fn each_line_counts_once() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().to_owned();

    explore(application, async |cluster| {
        let file = cluster.get::<PathBuf>().join("2.log");
        for _ in 0..20 {
            File::options().create(true).append(true).open(&file).unwrap().write_all(b"tea\n").unwrap();
            sleep(PAUSE).await;
        }

        cluster.end_faults().await;
        let tally = cluster.client().entity::<Tally>("2");
        while tally.offset().await.unwrap() < file.metadata().unwrap().len() {
            sleep(PAUSE).await;
        }
        assert_eq!(tally.counts().await.unwrap()["tea"], 20);
    })
    .provide(move || tempfile::tempdir_in(&path).unwrap().keep())
    .await;
}

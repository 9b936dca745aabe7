//! What a node returns can be shown as JSON, and read back.

use std::fmt::Debug;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::*;
use crate::{Sickness, restore, verify};

fn to_json<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T) -> Value {
    let json = serde_json::to_value(value).unwrap();
    assert_eq!(&serde_json::from_value::<T>(json.clone()).unwrap(), value);
    json
}

#[tokio::test]
async fn results_of_a_node_convert_to_json_and_back() {
    let place = Place::new("n0", Start::Alone);
    let node = place.start::<Register>().await;
    let folder = &place.config.data_directory;
    let (id, cluster) = (node.id().to_string(), node.cluster_id().to_string());

    let applied = node.propose(&7, deadline()).await.unwrap();
    let expected = json!({"index": applied.index, "response": 1});
    assert_eq!(to_json(&applied), expected);

    let status = to_json(&node.status());
    assert_eq!(status["node"], id);
    assert_eq!(status["members"][0]["node"], id);
    assert_eq!(status["membership"]["members"][&id]["name"], "n0");
    assert_eq!(to_json(&Sickness::DiskHangs), "DiskHangs");

    let comparison = node.compare_states(deadline()).await.unwrap();
    let hash = comparison.hashes[&node.id()].unwrap().to_string();
    assert_eq!(to_json(&comparison)["hashes"][&id], hash);

    let file = folder.with_file_name("backup");
    let out = std::fs::File::create(&file).unwrap();
    node.backup(out, 0, deadline()).await.unwrap();
    let restored = restore(
        &file,
        &folder.with_file_name("restored"),
        &Register::default(),
        |_, _, _, _| Ok(()),
    );
    assert_eq!(to_json(&restored.unwrap())["backup"]["cluster"], cluster);

    stop(node).await;
    let inspect = async || verify(folder, &Register::default());
    let inspection = retry_while_in_use(inspect).await.unwrap();
    assert_eq!(to_json(&inspection)["cluster"], cluster);
}

//! A new cluster from a state that the program has loaded itself.

use raft_core::{Start, import};

use crate::support::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn imported_state_reaches_a_new_member_and_indexes_continue() {
    let mut state = List::<Plain>::default();
    state.0 = vec![1, 2];
    let place = Place::new("n0", Start::Existing);
    let cluster = import(&state, 700, &place.config.data_directory).unwrap();
    let node = place.start::<List<Plain>>().await;
    assert_eq!(node.cluster_id(), cluster);
    assert!(node.propose(&3, deadline()).await.unwrap().index > 700);
    let other = Place::new("other", Start::Join(vec![place.address()]));
    assert_eq!(
        numbers(&other.start::<List<Plain>>().await).await,
        [1, 2, 3]
    );
}

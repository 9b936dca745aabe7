//! Machines on a disk that fills up.

mod real_time {
    use std::fs::File;
    use std::io;

    use raft_core::ProposeError;

    use super::super::*;
    use crate::small_disk::is_on_small_disk;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "it mounts a file system: `make campaigns` runs it"]
    async fn drained_store_leaves_disk_full_although_its_file_has_not_shrunk() {
        if !is_on_small_disk() {
            return;
        }
        let mut place = Place::new("n0", Start::Alone);
        place.config.free_space_floor_bytes = 225 << 20;
        let node = start(&place).await;
        // The commands of this machine have no priority, so the test fills and drains the database itself.
        let execute = async |statement: &'static str| {
            let execute =
                move |machine: &Machine| machine.store.writer.lock().execute_batch(statement);
            node.read(deadline(), execute).await.unwrap().unwrap();
        };
        for _ in 0..26 {
            execute("INSERT INTO items VALUES (random(), hex(zeroblob(500000)))").await;
        }
        let is_low = || node.status().progress.low_on_space;
        wait_for("the warning", is_low).await;
        let write = async || node.propose(put("a", "1"), deadline()).await;
        assert_eq!(write().await, Err(ProposeError::DiskFull));

        execute("DELETE FROM items").await;
        node.open_session(deadline()).await.unwrap();
        wait_for("the end of the warning", || !is_low()).await;
        write().await.unwrap();
        let file = place.config.data_directory.join("state/0/store.db");
        assert!(file.metadata().unwrap().len() > 25_000_000);
        close(node, &place).await;
    }

    #[test]
    #[ignore = "it mounts a file system: `make campaigns` runs it"]
    fn rocksdb_store_returns_the_error_of_a_full_disk() {
        if !is_on_small_disk() {
            return;
        }
        let folder = tempfile::tempdir().unwrap();
        let directory = folder.path().join("store");
        let store = rocksdb_store::Store::open(&directory).unwrap();
        store.db.put("key", "value").unwrap();
        let mut filler = File::create(folder.path().join("filler")).unwrap();
        io::copy(&mut io::repeat(0), &mut filler).unwrap_err();
        // RocksDB's own log may have room for a few more messages.
        for _ in 0..20 {
            let error = disk::DiskStateMachine::sync(&store).unwrap_err();
            assert!(error.to_string().contains("No space left"), "{error}");
        }
        drop(store);
        io::copy(&mut io::repeat(0), &mut filler).unwrap_err();
        let error = rocksdb_store::Store::open(&directory).err().unwrap();
        assert!(error.to_string().contains("No space left"), "{error}");
    }
}

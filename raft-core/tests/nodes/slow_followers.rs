//! A follower that never catches up does not fill the leader's disk.

mod real_time {
    use std::io::{self, Read};
    use std::time::Duration;

    use raft_core::{EntryContext, MachineError, SnapshotWriter, Start, StateMachine};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::time::{MissedTickBehavior, interval, sleep};

    use crate::small_disk::is_on_small_disk;
    use crate::support::*;

    const MIB: u64 = 1 << 20;
    /// Two commands in this time are written, and one passes the learner's link.
    const STEP: Duration = Duration::from_millis(20);
    const COMMAND_BYTES: usize = 100_000;

    /// Its commands leave nothing in the state.
    #[derive(Default)]
    struct Sink;

    impl StateMachine for Sink {
        type Command = String;
        type Response = ();

        fn apply(&mut self, _: EntryContext, _: String) -> Result<(), MachineError> {
            Ok(())
        }

        fn freeze(&self) -> SnapshotWriter {
            Box::new(|_| Ok(()))
        }

        fn restore(&self, _: &mut dyn Read) -> io::Result<Self> {
            Ok(Self)
        }
    }

    async fn forward_slowly(mut from: TcpStream, address: String) -> io::Result<()> {
        let mut to = TcpStream::connect(address).await?;
        let ((mut requests, mut caller), (mut replies, mut callee)) = (from.split(), to.split());
        let throttle = async {
            let mut buffer = vec![0; COMMAND_BYTES];
            while let count @ 1.. = requests.read(&mut buffer).await? {
                callee.write_all(&buffer[..count]).await?;
                sleep(STEP * count as u32 / COMMAND_BYTES as u32).await;
            }
            Ok(())
        };
        tokio::select! {
            ended = throttle => ended,
            ended = copy(&mut replies, &mut caller) => ended.map(drop),
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "it mounts a file system: `make campaigns` runs it"]
    async fn learner_behind_a_slow_link_makes_no_proposal_fail() {
        if !is_on_small_disk() {
            return;
        }
        let mut place = Place::new("n0", Start::Alone);
        place.config.free_space_floor_bytes = 64 * MIB;
        place.config.snapshot_after_bytes = 8 * MIB;
        let leader = place.start::<Sink>().await;

        let mut of_learner = Place::new("n1", Start::Join(vec![place.address()]));
        let large_disk = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        of_learner.config.data_directory = large_disk.path().join("data");
        of_learner.config.stay_learner = true;
        let link = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let advertised = link.local_addr().unwrap().to_string();
        let address = std::mem::replace(&mut of_learner.config.member.peer_address, advertised);
        tokio::spawn(async move {
            while let Ok((from, _)) = link.accept().await {
                tokio::spawn(forward_slowly(from, address.clone()));
            }
        });
        let learner = of_learner.start::<Sink>().await;

        // More than the whole disk.
        let (command, mut ticks) = ("x".repeat(COMMAND_BYTES), interval(STEP / 2));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for number in 0..4_000 {
            ticks.tick().await;
            let proposed = leader.propose(&command, deadline()).await;
            assert_eq!(proposed.map(drop), Ok(()), "proposal {number}");
        }
        learner.read_barrier(deadline()).await.unwrap();
    }
}

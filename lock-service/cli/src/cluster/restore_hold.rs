//! `palisade end-restore-hold`.

use lock_client::Client;

use crate::confirmation::confirm;
use crate::exit::{self, Outcome};
use crate::output::{Output, time};

/// Ends the wait after a restore, so that the cluster grants locks. First warns, and asks for confirmation.
pub(crate) async fn end(client: &Client, yes: bool, output: Output) -> Outcome {
    if let Some(left) = client.cluster().await?.held_back_ms {
        exit::say(format_args!(
            "the cluster was restored from a backup, and grants no lock for another {}. Locks that were granted after \
             the backup may still be held.\n\
             This grants them immediately, which is only safe if all old holders have stopped.",
            time(left)
        ));
        confirm(yes, "Grant locks?")?;
    }
    output.show(&client.end_restore_hold().await?, |ended| {
        match ended.remaining_ms {
            0 => "nothing to end: the cluster already grants locks\n".to_owned(),
            ms => format!("the cluster grants locks, {} early\n", time(ms)),
        }
    })
}

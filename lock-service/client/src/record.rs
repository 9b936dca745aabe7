//! Reads what has happened: the record of past holds and waits, and the nodes' lists of clients.

use lock_api::{ClientsResponse, RecordPage, RecordQuery, TopQuery, TopResponse, path};

use crate::{Client, Error};

impl Client {
    /// Returns one page of the holds and failed waits of a range of time. Cancellation safe.
    pub async fn record(&self, query: &RecordQuery) -> Result<RecordPage, Error> {
        self.read(path::RECORD, query).await
    }

    /// Returns the sums of the holds and waits of a range of time, by lock or by owner. Cancellation safe.
    pub async fn top(&self, query: &TopQuery) -> Result<TopResponse, Error> {
        self.read(path::TOP, query).await
    }

    /// Returns the clients of all nodes with their errors, as an administrator. Cancellation safe.
    pub async fn clients(&self) -> Result<ClientsResponse, Error> {
        self.read(path::CLIENTS, &()).await
    }
}

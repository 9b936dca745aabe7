//! Operations of administrators: look at the cluster, change its members, end a holder's lease, take a
//! backup.

use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt};
use lock_api::{
    AddTokenRequest, AddressRequest, ChangeQuotaRequest, ChangeSettingsRequest, ClusterResponse,
    EndDelayRequest, EndDelayResponse, EndRestoreHoldRequest, FinishChangeRequest,
    ForceReleaseRequest, LeaseId, MemberRequest, MembershipResponse, ModelVersionRequest,
    ModelVersionResponse, NodeResponse, QuotaResponse, RemoveTokenRequest, ReplaceRequest,
    RevokeLeaseRequest, RevokeLeaseResponse, RotateTokenRequest, SettingsResponse, SnapshotRequest,
    SnapshotResponse, TokensChangedResponse, TokensResponse, TransferRequest, TransferResponse,
    path,
};

use crate::transport::WireRequest;
use crate::{Client, Error};

/// The operations of administrators. [`Error::Refused`] says why the cluster does not do what it is asked. After
/// [`Error::Unknown`], or if the future is dropped, a change goes on and may succeed.
impl Client {
    /// Returns the cluster as one node sees it.
    pub async fn cluster(&self) -> Result<ClusterResponse, Error> {
        self.read(path::CLUSTER, &()).await
    }

    /// Returns what a node runs with: version, certificates and settings. Use a client of one endpoint.
    pub async fn node(&self) -> Result<NodeResponse, Error> {
        self.read(path::NODE, &()).await
    }

    /// Promotes a learner that has caught up to a voter. Repeating is harmless.
    pub async fn promote_member(&self, body: &MemberRequest) -> Result<MembershipResponse, Error> {
        self.write(path::PROMOTE, body).await
    }

    /// Removes a member, for good. Repeating is harmless.
    pub async fn remove_member(&self, body: &MemberRequest) -> Result<MembershipResponse, Error> {
        self.write(path::REMOVE, body).await
    }

    /// Removes a voter and makes a learner a voter, in one change. Repeating is harmless.
    pub async fn replace_member(&self, body: &ReplaceRequest) -> Result<MembershipResponse, Error> {
        self.write(path::REPLACE, body).await
    }

    /// Changes the name or the addresses of a member. Nodes announce their own addresses, so this is rarely needed.
    pub async fn readdress_member(
        &self,
        body: &AddressRequest,
    ) -> Result<MembershipResponse, Error> {
        self.write(path::ADDRESS, body).await
    }

    /// Makes a node take a snapshot. Repeating is harmless.
    pub async fn snapshot(&self) -> Result<SnapshotResponse, Error> {
        self.write(path::SNAPSHOT, &SnapshotRequest {}).await
    }

    /// Finishes an interrupted change of voters. Repeating is harmless.
    pub async fn finish_change(
        &self,
        body: &FinishChangeRequest,
    ) -> Result<MembershipResponse, Error> {
        self.write(path::FINISH_CHANGE, body).await
    }

    /// Transfers the leadership to another voter.
    pub async fn transfer_leadership(
        &self,
        body: &TransferRequest,
    ) -> Result<TransferResponse, Error> {
        self.write(path::TRANSFER, body).await
    }

    /// Ends the lease that holds a lock. All locks of the lease stay blocked until its holder must have
    /// stopped. With `now` they are free immediately, which is only safe if the holder has stopped.
    ///
    /// # Errors
    /// [`Error::Refused`] if that lease does not hold that lock under that fencing token.
    pub async fn force_release(
        &self,
        body: &ForceReleaseRequest,
    ) -> Result<RevokeLeaseResponse, Error> {
        self.write(path::FORCE_RELEASE, body).await
    }

    /// Ends a lease by its id: with `now` its locks are free immediately, otherwise as after
    /// [`Client::force_release`].
    ///
    /// # Errors
    /// [`Error::Refused`] with `lease_not_found` if the cluster does not know the lease.
    pub async fn revoke_lease_by_id(
        &self,
        lease_id: LeaseId,
        now: bool,
    ) -> Result<RevokeLeaseResponse, Error> {
        let body = RevokeLeaseRequest {
            lease_id: Some(lease_id),
            now: Some(now),
            ..RevokeLeaseRequest::default()
        };
        self.write(path::REVOKE_LEASE, &body).await
    }

    /// Ends the delay of a lock that nobody holds: a minimum hold, a lock delay, or the time after a forced
    /// release. Only safe if the last holder has stopped.
    pub async fn end_delay(&self, body: &EndDelayRequest) -> Result<EndDelayResponse, Error> {
        self.write(path::END_DELAY, body).await
    }

    /// Returns what each access token can have at once, and what they have.
    pub async fn quota(&self) -> Result<QuotaResponse, Error> {
        self.read(path::QUOTA, &()).await
    }

    /// Changes what each access token can have at once. What they have stays.
    pub async fn change_quota(&self, body: &ChangeQuotaRequest) -> Result<QuotaResponse, Error> {
        self.write(path::QUOTA, body).await
    }

    /// Returns the limits of the cluster.
    pub async fn settings(&self) -> Result<SettingsResponse, Error> {
        self.read(path::SETTINGS, &()).await
    }

    /// Changes the limits of the cluster, on all nodes.
    pub async fn change_settings(
        &self,
        body: &ChangeSettingsRequest,
    ) -> Result<SettingsResponse, Error> {
        self.write(path::SETTINGS, body).await
    }

    /// Raises the version of the lock table's rules, for good. A member that does not know the new version
    /// stops; [`Client::version`] says what a node knows.
    pub async fn raise_model_version(
        &self,
        body: &ModelVersionRequest,
    ) -> Result<ModelVersionResponse, Error> {
        self.write(path::MODEL_VERSION, body).await
    }

    /// Grants locks again after a restore, before the time is over. Only safe if everybody has stopped who held a lock
    /// of the old cluster. Repeating is harmless.
    pub async fn end_restore_hold(&self) -> Result<EndDelayResponse, Error> {
        let body = EndRestoreHoldRequest {};
        self.write(path::END_RESTORE_HOLD, &body).await
    }

    /// Returns the access tokens of the cluster, without those in the files of nodes.
    pub async fn tokens(&self) -> Result<TokensResponse, Error> {
        self.read(path::TOKENS, &()).await
    }

    /// Adds an access token, of which the cluster gets only the hash. From the first one on, all requests need an
    /// access token. Repeating is harmless.
    pub async fn add_token(&self, body: &AddTokenRequest) -> Result<TokensChangedResponse, Error> {
        self.write(path::TOKENS, body).await
    }

    /// Replaces an access token by a new one, which has the same name, role and prefixes. Leases, quotas and places in
    /// queues stay. Repeating is harmless.
    pub async fn rotate_token(
        &self,
        body: &RotateTokenRequest,
    ) -> Result<TokensChangedResponse, Error> {
        self.write(path::ROTATE_TOKEN, body).await
    }

    /// Removes an access token. Requests with it are rejected from then on, and those that wait end. Repeating is
    /// harmless.
    pub async fn remove_token(
        &self,
        body: &RemoveTokenRequest,
    ) -> Result<TokensChangedResponse, Error> {
        self.write(path::REMOVE_TOKEN, body).await
    }

    /// Streams a backup of the whole cluster. The backup is complete only if the stream ends without an
    /// error. Each endpoint is tried once.
    ///
    /// # Errors
    /// [`Error::Refused`] if the caller lacks permission; [`Error::Unavailable`] if no node starts a backup.
    pub async fn backup(&self) -> Result<BoxStream<'static, Result<Bytes, String>>, Error> {
        let request = WireRequest::get(path::BACKUP, &())?;
        let opened = self.transport.open(&request, self.request_timeout);
        let (_, pieces) = opened.await?;
        let pieces = pieces.map(|piece| piece.map_err(|error| error.reason));
        Ok(pieces.boxed())
    }
}

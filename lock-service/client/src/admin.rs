//! Operations for administrators: inspect the cluster, change its members, end a holder's lease, take a backup.

use std::time::Duration;

use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt};
use lock_api::{
    AddressRequest, ChangeQuotaRequest, ChangeSettingsRequest, ClockResponse, ClusterResponse,
    CompareRequest, CompareResponse, EndDelayRequest, EndDelayResponse, EndRestoreHoldRequest,
    FinishChangeRequest, ForceReleaseRequest, LeaseId, MemberRequest, MembershipResponse,
    ModelVersionRequest, ModelVersionResponse, NewTokenRequest, NodeResponse, QuotaResponse,
    RemoveTokenRequest, ReplaceRequest, ReplaceTokenRequest, RevokeLeaseRequest,
    RevokeLeaseResponse, SettingsResponse, SnapshotRequest, SnapshotResponse,
    TokensChangedResponse, TokensResponse, TransferRequest, TransferResponse, path,
};

use crate::transport::WireRequest;
use crate::{Client, Error};

/// The least time for one attempt of a call that waits for several round trips between the nodes.
const PATIENT_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(6);

/// Operations for administrators. [`Error::Refused`] says why the cluster rejected a request. After [`Error::Unknown`],
/// or if the future is dropped, the cluster may still complete the change.
impl Client {
    /// Returns the cluster as one node sees it.
    pub async fn cluster(&self) -> Result<ClusterResponse, Error> {
        self.read(path::CLUSTER, &()).await
    }

    /// Like [`Client::cluster`], after a node has tested whether the cluster commits, and which members take part. This
    /// takes a few seconds if the cluster is unhealthy.
    pub async fn health(&self) -> Result<ClusterResponse, Error> {
        self.patient().read(path::HEALTH, &()).await
    }

    fn patient(&self) -> Self {
        let mut patient = self.clone();
        patient.attempt_timeout = self.attempt_timeout.max(PATIENT_ATTEMPT_TIMEOUT);
        patient
    }

    /// Returns the version, certificates and settings of one node. To choose the node, use a client with one endpoint.
    pub async fn node(&self) -> Result<NodeResponse, Error> {
        self.read(path::NODE, &()).await
    }

    /// Returns the date at one node.
    pub async fn node_clock(&self) -> Result<ClockResponse, Error> {
        self.read(path::CLOCK, &()).await
    }

    /// Makes a learner a voter. The learner must have caught up with the log. Repeating is harmless.
    pub async fn promote_member(&self, body: &MemberRequest) -> Result<MembershipResponse, Error> {
        self.write(path::PROMOTE, body).await
    }

    /// Removes a member permanently. Repeating is harmless.
    pub async fn remove_member(&self, body: &MemberRequest) -> Result<MembershipResponse, Error> {
        self.patient().write(path::REMOVE, body).await
    }

    /// Removes a voter and makes a learner a voter, in one change. Repeating is harmless.
    pub async fn replace_member(&self, body: &ReplaceRequest) -> Result<MembershipResponse, Error> {
        self.patient().write(path::REPLACE, body).await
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

    /// Lets all members hash their lock tables at the same log index. A member whose table is wrong stops. Repeating is
    /// harmless.
    pub async fn compare_members(&self) -> Result<CompareResponse, Error> {
        self.patient()
            .write(path::COMPARE, &CompareRequest {})
            .await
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
        self.patient().write(path::TRANSFER, body).await
    }

    /// Ends the lease that holds a lock. All locks of the lease stay blocked until the holder has had time to notice
    /// and stop. With `now`, the locks are free immediately, which is only safe if the holder has already stopped.
    ///
    /// # Errors
    /// [`Error::Refused`] if the given lease does not hold the lock with the given fencing token.
    pub async fn force_release(
        &self,
        body: &ForceReleaseRequest,
    ) -> Result<RevokeLeaseResponse, Error> {
        let belongs = |ended: &RevokeLeaseResponse| ended.lease_id == body.lease_id;
        self.write_checked(path::FORCE_RELEASE, body, belongs).await
    }

    /// Ends a lease by its id. With `now`, its locks are free immediately. Otherwise they stay blocked, as after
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
        let belongs = |ended: &RevokeLeaseResponse| ended.lease_id == lease_id;
        self.write_checked(path::REVOKE_LEASE, &body, belongs).await
    }

    /// Unblocks a lock that nobody holds: ends a minimum hold, a lock delay, or the blocked time after a forced
    /// release. This is only safe if the last holder has stopped.
    pub async fn end_delay(&self, body: &EndDelayRequest) -> Result<EndDelayResponse, Error> {
        self.write(path::END_DELAY, body).await
    }

    /// Returns the quota that applies to each access token, and how much of it the access tokens use.
    pub async fn quota(&self) -> Result<QuotaResponse, Error> {
        self.read(path::QUOTA, &()).await
    }

    /// Changes the quota that applies to each access token. Access tokens keep what they already hold.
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

    /// Raises the version of the lock table's rules. This cannot be undone. A member that does not support the new
    /// version stops. [`Client::version`] shows which version a node supports.
    pub async fn raise_model_version(
        &self,
        body: &ModelVersionRequest,
    ) -> Result<ModelVersionResponse, Error> {
        self.write(path::MODEL_VERSION, body).await
    }

    /// Lets a restored cluster grant locks before its waiting time is over. This is only safe if all holders of the old
    /// cluster's locks have stopped. Repeating is harmless.
    pub async fn end_restore_hold(&self) -> Result<EndDelayResponse, Error> {
        let body = EndRestoreHoldRequest {};
        self.write(path::END_RESTORE_HOLD, &body).await
    }

    /// Returns the access tokens that the cluster stores. Access tokens in the files of nodes are not included.
    pub async fn tokens(&self) -> Result<TokensResponse, Error> {
        self.read(path::TOKENS, &()).await
    }

    /// Adds an access token. The cluster gets only its hash. Once the cluster has an access token, every request needs
    /// one. It can expire, or belong to a workload. Repeating is harmless.
    pub async fn create_token(
        &self,
        body: &NewTokenRequest,
    ) -> Result<TokensChangedResponse, Error> {
        self.write(path::TOKENS, body).await
    }

    /// Replaces an access token by a new one, which has the same name, role and prefixes. Leases, quotas and places in
    /// queues stay. It can get a new expiry, or a workload's new keys. Repeating is harmless.
    pub async fn replace_token(
        &self,
        body: &ReplaceTokenRequest,
    ) -> Result<TokensChangedResponse, Error> {
        self.write(path::ROTATE_TOKEN, body).await
    }

    /// Removes an access token. The cluster rejects new requests with this access token, and ends its waiting requests.
    /// Repeating is harmless.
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

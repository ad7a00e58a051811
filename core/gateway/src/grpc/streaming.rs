//! The methods that stream their responses.

use std::time::Duration;

use bytes::Bytes;
use hyper::header::HeaderValue;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use super::kv::{RETENTION_MS, Scan};
use super::methods::{Access, Streaming};
use super::pb::pinion::v1::transact_request::Operation;
use super::pb::pinion::v1::{TransactRequest, TransactResponse, WatchRequest};
use super::standard::HEALTH_INTERVAL;
use super::unary::{catalog, pairs};
use super::wire::Messages;
use super::{Grpc, pb};
use crate::access::Right;

/// The time from the start of a stream to its commit. The snapshot outlasts it.
const TRANSACTION_TIMEOUT: Duration = Duration::from_millis(RETENTION_MS / 2);
/// A watch reads the version of the catalog this often, because signals can be lost.
const WATCH_POLL_MS: u64 = 5000;

/// A call in progress.
pub struct Call<'a> {
    pub grpc: &'a Grpc,
    pub messages: Messages,
    pub responses: &'a mpsc::Sender<Bytes>,
    pub credentials: Option<HeaderValue>,
}

impl Call<'_> {
    /// Returns the last response, if there is one. It is passed with the status, so the call never waits after a commit.
    pub async fn run(mut self, method: Streaming) -> Result<Option<Bytes>, Status> {
        match method {
            Streaming::Transact => self.transact().await.map(Some),
            Streaming::WatchRoutes => self.watch_routes().await.map(|()| None),
            Streaming::WatchHealth => self.watch_health().await.map(|()| None),
        }
    }

    async fn send(&self, message: impl prost::Message) -> Result<(), Status> {
        let bytes = self.messages.encode(message)?;
        self.responses.send(bytes).await.map_err(|_| Status::cancelled("the client has left"))
    }

    /// A stream can outlast the rights of its user, so each use checks them again.
    async fn require(&self, rights: &'static [Right]) -> Result<(), Status> {
        self.grpc.authorize(self.credentials.as_ref(), Access::With(rights)).await
    }

    async fn next_operation(&mut self) -> Result<Operation, Status> {
        let ended =
            || Status::failed_precondition("the stream has ended without a commit. Nothing was written");
        let TransactRequest { operation } = self.messages.next().await?.ok_or_else(ended)?;
        let operation = operation.ok_or_else(|| Status::invalid_argument("the request has no operation"))?;
        match operation {
            Operation::Get(_) | Operation::Scan(_) => self.require(&[Right::Read]).await?,
            Operation::Put(_) | Operation::Delete(_) => self.require(&[Right::Write]).await?,
            Operation::Begin(_) | Operation::Commit(_) | Operation::Rollback(_) => {}
        }
        Ok(operation)
    }

    async fn transact(&mut self) -> Result<Bytes, Status> {
        let kv = &self.grpc.kv;
        let misplaced = || Status::failed_precondition("send begin once, as the first request of the stream");
        let until_commit = async {
            let Operation::Begin(_) = self.next_operation().await? else { return Err(misplaced()) };
            let mut transaction = kv.begin().await?;
            let mut response = TransactResponse { timestamp: transaction.start(), ..Default::default() };
            loop {
                self.send(std::mem::take(&mut response)).await?;
                match self.next_operation().await? {
                    Operation::Begin(_) => return Err(misplaced()),
                    Operation::Get(pb::KeyRequest { key }) => {
                        let value = transaction.get(&key).await?;
                        (response.exists, response.value) = (value.is_some(), value.unwrap_or_default());
                    }
                    Operation::Scan(scan) => {
                        let scan = Scan {
                            start: scan.start_key,
                            end: scan.end_key,
                            limit: scan.limit,
                            is_reverse: scan.reverse,
                            is_keys_only: scan.keys_only,
                        };
                        response.kv = pairs(transaction.scan(&scan).await?);
                    }
                    Operation::Put(pb::PutRequest { key, value }) => transaction.write(&key, Some(&value))?,
                    Operation::Delete(pb::KeyRequest { key }) => transaction.write(&key, None)?,
                    Operation::Commit(_) => return Ok(Some(transaction)),
                    Operation::Rollback(_) => return Ok(None),
                }
            }
        };
        let late = |_| Status::aborted("the transaction was rolled back after 30 seconds. Commit sooner");
        // The commit is outside the timeout, because ABORTED promises that nothing was written.
        let timestamp = match timeout(TRANSACTION_TIMEOUT, until_commit).await.map_err(late)?? {
            Some(transaction) => transaction.commit().await?,
            None => 0,
        };
        self.messages.encode(TransactResponse { timestamp, ..Default::default() })
    }

    async fn watch_routes(&mut self) -> Result<(), Status> {
        let WatchRequest { after_version: mut known } = self.messages.only().await?;
        let kv = &self.grpc.kv;
        let mut changes = kv.ordered.watch_routes();
        loop {
            self.require(&[Right::Read]).await?;
            let version = kv.catalog_version().await?;
            if version < known {
                return Err(Status::out_of_range(format!(
                    "the catalog has only version {version}. Watch from 0"
                )));
            }
            if version > known {
                let catalog = catalog(kv.catalog().await?);
                known = catalog.catalog_version;
                self.send(catalog).await?;
            }
            changes.wait(WATCH_POLL_MS).await;
        }
    }

    async fn watch_health(&mut self) -> Result<(), Status> {
        let (HealthCheckRequest { service }, mut known) = (self.messages.only().await?, None);
        loop {
            let status = self.grpc.health.of(&service).await;
            if known.replace(status) != Some(status) {
                self.send(HealthCheckResponse { status: status.into() }).await?;
            }
            sleep(HEALTH_INTERVAL).await;
        }
    }
}

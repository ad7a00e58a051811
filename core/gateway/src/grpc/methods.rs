//! The table of methods.

use crate::access::Right::{self, Manage, Read, Write};

#[derive(Clone, Copy)]
pub enum Unary {
    Put,
    Delete,
    RawGet,
    Get,
    LatestCommit,
    RawScan,
    Scan,
    GetRoute,
    GetTimestamp,
    ListRoutes,
    SplitRange,
    CheckHealth,
}

#[derive(Clone, Copy)]
pub enum Streaming {
    Transact,
    WatchRoutes,
    WatchHealth,
}

#[derive(Clone, Copy)]
pub enum Handler {
    Unary(Unary),
    Streaming(Streaming),
    Reflection { is_alpha: bool },
}

/// Which clients may call a method.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Public,
    /// A user with one of these rights.
    With(&'static [Right]),
    AnyUser,
}

pub struct Method {
    /// Its name in metrics.
    pub name: &'static str,
    pub handler: Handler,
    pub access: Access,
    /// The field numbers of its request.
    pub fields: &'static [u32],
}

/// The services whose health can be checked. The empty name stands for the server.
pub const SERVICES: [&str; 6] =
    ["", "RawKV", "TransactionalKV", "Distribution", "pinion.v1.Transactions", "pinion.v1.Routes"];

pub fn find(path: &str) -> Option<Method> {
    use Access::{AnyUser, Public, With};
    let unary = |name, unary, access, fields| Method { name, handler: Handler::Unary(unary), access, fields };
    let stream =
        |name, stream, access, fields| Method { name, handler: Handler::Streaming(stream), access, fields };
    let reflection = |is_alpha| Method {
        name: "Reflection",
        handler: Handler::Reflection { is_alpha },
        access: AnyUser,
        fields: &[],
    };
    let (read, write) = (With(&[Read]), With(&[Write]));
    Some(match path {
        "/RawKV/RawPut" => unary("RawPut", Unary::Put, write, &[1, 2]),
        "/RawKV/RawDelete" => unary("RawDelete", Unary::Delete, write, &[1]),
        "/RawKV/RawGet" => unary("RawGet", Unary::RawGet, read, &[1, 3, 4]),
        "/RawKV/RawLatestCommitTS" => unary("RawLatestCommitTS", Unary::LatestCommit, read, &[1]),
        "/RawKV/RawScanAt" => unary("RawScanAt", Unary::RawScan, read, &[1, 2, 3, 4, 5, 6, 7]),
        "/TransactionalKV/Put" => unary("Put", Unary::Put, write, &[1, 2]),
        "/TransactionalKV/Delete" => unary("Delete", Unary::Delete, write, &[1]),
        "/TransactionalKV/Get" => unary("Get", Unary::Get, read, &[1]),
        "/TransactionalKV/Scan" => unary("Scan", Unary::Scan, read, &[1, 2, 3]),
        "/Distribution/GetRoute" => unary("GetRoute", Unary::GetRoute, read, &[1]),
        "/Distribution/GetTimestamp" => unary("GetTimestamp", Unary::GetTimestamp, read, &[]),
        "/Distribution/ListRoutes" => unary("ListRoutes", Unary::ListRoutes, read, &[]),
        "/Distribution/SplitRange" => unary("SplitRange", Unary::SplitRange, With(&[Manage]), &[1, 2, 3]),
        "/pinion.v1.Transactions/Transact" => {
            stream("Transact", Streaming::Transact, With(&[Read, Write]), &[1, 2, 3, 4, 5, 6, 7])
        }
        "/pinion.v1.Routes/Watch" => stream("WatchRoutes", Streaming::WatchRoutes, read, &[1]),
        "/grpc.health.v1.Health/Check" => unary("CheckHealth", Unary::CheckHealth, Public, &[1]),
        "/grpc.health.v1.Health/Watch" => stream("WatchHealth", Streaming::WatchHealth, Public, &[1]),
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo" => reflection(false),
        "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo" => reflection(true),
        _ => return None,
    })
}

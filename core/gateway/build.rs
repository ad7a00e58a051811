//! Compiles the `.proto` files of the gRPC gateway.

fn main() {}

//! The DynamoDB protocol.

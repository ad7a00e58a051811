//! The SQS protocols.

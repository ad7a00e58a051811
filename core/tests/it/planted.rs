//! Bugs planted on purpose in the crates of `core`, by name; see `pinion_io::planted` for how they are chosen.
//!
//! | name | what goes wrong |
//! |---|---|
//! | `cut-without-locks` | the timestamp of a snapshot is taken while transactions commit |
//! | `timed-out-waiter-drops-element` | a blocked pop whose attempt succeeds after its timeout replies with a null |
//! | `session-forgets-its-writes` | a session reads from a replica that lacks the session's own writes |
//! | `session-token-ignored` | a connection reads from a replica that lacks the writes before its token |
//! | `stale-bound-ignored` | a stale read may be a thousand times as old as its bound |
//! | `lost-pop-not-inquired` | a blocked pop whose reply was lost is simply attempted again |
//! | `displaced-request-overtaken` | a connection sends new requests while an earlier one waits for new routes |
//! | `message-delivered-twice` | a message of requests reaches another core twice |
//! | `upload-only-to-holders` | an upload does not replace the holders of its blob that have failed |
//! | `dead-holder-not-replaced` | the object files of a dead node are not copied to other nodes |
//! | `full-holder-not-replaced` | no other node takes the object files that a full node lacks |
//! | `copy-deleted-unconfirmed` | a node deletes an object file before the others have verified theirs |
//! | `object-file-not-synced` | the bytes of an object file are not synced |
//! | `object-name-not-synced` | the name of an object file is not synced |
//! | `volume-not-synced` | a link points to a file whose name on its volume is not durable |
//! | `password-not-asked` | a connection may do everything before it gave the password |
//! | `only-the-first-key-checked` | a user may use any key behind the first one of a command |
//! | `deleted-user-stays` | the connections of a deleted user go on |
//! | `stale-login-kept` | a login with a revoked password, on a node without a lease, later gets data |
//! | `revoked-user-changes-users` | a deleted user creates itself again through a node that was cut off |
//! | `selectors-add-up` | a user may run any of its commands with any of its keys |
//! | `strangers-let-in` | protected mode lets other machines in while no password is asked |
//! | `node-certificate-not-asked` | who shows no certificate comes in at the port for nodes |
//! | `level-of-a-silent-node` | what a node said of its level counts however long it has been silent |
//! | `retried-read-overtaken` | a read keeps its reply although an earlier read of its connection is sent again |
//! | `lost-vote-means-aborted` | an origin that lacks a vote takes its round for aborted, without asking the primary |
//! | `rerouted-wait-fails` | a blocked client gets `TRYAGAIN` if ranges change as its time runs out |
//! | `order-ignored` | a command does not wait for the earlier commands of its pipeline |
//! | `failed-write-ignored` | a write runs although an earlier write of its pipeline has failed |

//! The Pinion server: one event loop per pinned core, the node that runs them, and their protocols.
//!
//! Read first: [`turn::Core`] (the parts of a core), [`host::Machine`] (how a host drives it), and
//! [`Inbox`] and [`Outbox`] (its only input and output).
//!
//! The code is in internal crates, each of which depends only on those before it. This file re-exports
//! their public items by name, so that the API does not grow by accident. Methods and fields that are hidden
//! from the documentation exist only for the internal crates.
//!
//! | crate | job |
//! |---|---|
//! | `command` | wire formats, the command table, users, memory budgets, queues between threads |
//! | `host` | metrics, settings, and the hosts that perform I/O |
//! | `cluster` | peers, routing, retries, the coordinator of transactions |
//! | `script` | Lua scripts and functions |
//! | `turn` | the event loop, client connections, pub/sub, admin commands |
//! | `node` | starts, reloads and stops a server; the admin port; the threads of the gateways |
//!
//! The state of a core stays on its thread. Cores share only the mesh, the memory budgets, the
//! timestamp allocator and published snapshots.

pub mod planted;

pub use cluster::{peers, route};
pub use host::pin;
pub use mesh::{chore, publish};
pub use node::signal;
pub use pinion_host::{Action, Address, Chunk, ConnId, Event, Exit, Inbox, Outbox, ReceiveEnd};
pub use pinion_shard::CoreId;

/// Users and permissions.
pub mod acl {
    pub use pinion_command::acl::{
        CATEGORIES, Category, DEFAULT, Denial, Denied, FileError, Hash, Identity, LOG_MAX, Log, Passwords,
        Reason, RuleError, RulesError, Seed, Selector, User, Users, answer, encode_denials, has_blanks,
        merged, read_denials,
    };
}

/// The admin port: metrics, liveness and readiness over HTTP.
pub mod admin {
    pub use pinion_host::observe::board::{Board, Health};
    pub use pinion_host::observe::figures::{BOUNDS_MICROS, CommandFigures, CoreFigures, Distribution};
    #[doc(hidden)]
    pub use pinion_node::admin::health_metrics;
    pub use pinion_node::admin::{Process, WAIT, metrics};
    pub use pinion_turn::turn::reporter::Reporter;

    /// The HTTP server.
    pub mod http {
        pub use pinion_node::admin::http::{CONNECTIONS_MAX, Port};
    }

    /// Bounds on the labels of metrics.
    pub mod labels {
        pub use pinion_node::admin::labels::{
            CODES_MAX, COMMANDS_MAX, CORES_MAX, GROUPS_MAX, OTHER, bounded,
        };
    }
}

/// What CLIENT LIST and MONITOR show.
pub mod clients {
    pub use pinion_turn::clients::{Filter, Pause, Traffic, write_command, write_line};
}

/// Peers, membership and the slot map.
pub mod cluster {
    pub use pinion_cluster::cluster::{Advertised, Advertising, Told, Topology};

    /// Requests for object files between nodes.
    pub mod objects {
        pub use pinion_cluster::cluster::objects::Objects;
    }

    /// The interface between a core and its Raft groups.
    pub mod owner {
        pub use pinion_cluster::cluster::owner::{Held, Owner, OwnerReport, ReadAfter};
    }

    /// Connections to other nodes.
    pub mod peers {
        pub use pinion_cluster::cluster::peers::{Neighbours, PLACES_MAX, guest, host_of, is_guest};

        /// The circuit breaker for forwarded requests.
        pub mod breaker {
            pub use pinion_cluster::cluster::peers::breaker::Breaker;
        }

        /// The handshake message.
        pub mod card {
            pub use pinion_cluster::cluster::peers::card::{
                Card, Change, PROTOCOL, PROTOCOL_MIN, PROTOCOL_OF_BUS, PROTOCOL_OF_COPIES, PROTOCOL_OF_PARTS,
                cluster_of, member_id, show_placement,
            };
        }

        /// The known leader of each group.
        pub mod leaders {
            pub use pinion_cluster::cluster::peers::leaders::{Leaders, place_of};
        }

        /// The state of the connections.
        pub mod links {
            pub use pinion_cluster::cluster::peers::links::{BusPeer, Links, News};
        }

        /// The framing of messages.
        pub mod packet {
            pub use pinion_cluster::cluster::peers::packet::{
                BODY_BYTES_MAX, Broken, GREETING_BYTES_MAX, Kind, Packets, put, put_part,
            };
        }
    }

    /// Maps slots to groups, and groups to cores.
    pub mod route {
        pub use pinion_cluster::cluster::route::{Route, Routes, argument_bytes, key_of_read, key_of_write};
    }
}

/// The command table and its parsers.
pub mod command {
    pub use pinion_command::command::{
        Absent, AclAsk, Action, Awaited, Begin, BetweenDatabases, BitField, Blocking, COUNT, Callee, Client,
        ClientAsk, ClusterAsk, CommandError, CommandId, Crossing, Done, Extent, FAMILIES, Grid, KeySpec,
        KeyUse, Keyed, KeyedKind, Keys, Kind, LATER, Label, LatencyAsk, Local, Movable, PubSubAsk, ReadMode,
        ReadsAsk, Replies, Report, Restore, ScriptAsk, Server, SnapshotAsk, Space, Spec, TABLE, Tracking,
        TransactionAsk, Verdict, acl_help, answer, cluster_help, counted_keys, crossing, debug_help, encode,
        find, key_uses, lookup, resolve, text, used_flags,
    };
    pub use pinion_turn::clients::Filter;
}

/// Settings from flags, the environment and the file.
pub mod config {
    pub use pinion_host::config::{
        ACL_LOG_MAX, Announce, BACKLOG, Bind, BindName, ClientRules, Config, ConfigError, DATABASES,
        DISK_BYTES_PER_SECOND, DebugAccess, Endpoint, EventClasses, Gateways, Given, Hardware, HostName,
        IoBackend, Kind, Live, LiveError, MEMORY_BYTES_PER_CORE_MIN, NOTIFY_KEYSPACE_EVENTS, Nodes,
        Notifications, OTHER_VARIABLES, OutputLimit, OutputLimits, PRINT_CONFIG, REQUEST_TIMEOUT_MS,
        Resources, SETTINGS, SLOWLOG_ABOVE_MICROS, SLOWLOG_MAX, Secret, Setting, Source, TLS_FILES, TlsRules,
        as_toml, at_line, command, flags, parse_size, parser, print, reloadable, translate_arguments,
        version,
    };
}

/// The state of a client connection.
pub mod conn {
    pub use pinion_turn::conn::{
        After, Arrears, Arrivals, Connection, Conns, Halt, LONG_BYTES, Monitoring, PENDING_REPLIES_CROWDED,
        PENDING_REPLIES_MAX, PROBATION_BYTES, Passed, Phase, Place, ReplyRing, Session, Sketch,
        UNSENT_BYTES_CROWDED, UNSENT_BYTES_MAX, UNSENT_BYTES_PROBATION, lane,
    };
}

/// The payloads of DUMP and RESTORE.
pub mod dump {
    pub use pinion_command::protocol::dump::{Unreadable, Unsupported, check, dump, restore, string_bytes};
}

/// Sockets, disks and clocks.
pub mod host {
    pub use pinion_host::host::{
        Clock, ECHO_UNSENT_BYTES_MAX, Echo, GATEWAY_ADDRESS, Machine, Now, Slab, Tsc,
    };

    /// The Linux host.
    pub mod linux {
        pub use pinion_host::host::linux::{
            Choice, Cores, Door, Doors, Host, HostOptions, LINGER_MS, ListenError, Opening, Placing, Plan,
            RingError, Setup, Siblings, SocketFile, SocketFileError, StartError, Way, bind, bind_file,
            choose_backend, listen, missing_operations, with_echo,
        };
    }

    /// Pins threads to CPUs.
    pub mod pin {
        pub use pinion_host::host::pin::{PinError, available, check, left_over, permitted, pin};
    }

    /// Kernel timestamps of received data.
    pub mod receive_time {
        pub use pinion_host::host::receive_time::{CONTROL_BYTES, enable, now, parse};
    }

    /// Resolves host names.
    pub mod resolver {
        pub use pinion_host::host::resolver::{Resolver, lookup};
    }

    /// The simulated host, and nodes and clusters on it.
    pub mod sim {
        pub use pinion_turn::sim::{
            ClientId, Cluster, ClusterClient, Node, NodeOptions, SimHost, SimTicks, StartError, Traffic,
            World,
        };
    }

    /// Reads and replaces the operator's text files.
    pub mod text_file {
        pub use pinion_host::host::text_file::{
            ACL_BYTES_MAX, PEM_BYTES_MAX, SETTINGS_BYTES_MAX, read_bytes, read_pem, read_settings,
        };
    }

    /// TLS sessions and certificates.
    pub mod tls {
        pub use pinion_host::host::tls::{
            ClientAuth, Exhausted, Files, HUNG_UP, Identity, IdentityError, NodeFiles, NodeIdentity,
            SESSION_BYTES, Session, describe, describe_io, explain, provider,
        };

        /// Reads PEM files.
        pub mod pem {
            pub use pinion_host::host::tls::pem::{certificates, private_key};
        }
    }

    /// Other names for the items of [`linux`].
    pub mod uring {
        pub use pinion_host::host::uring::{
            Choice, Cores, Door, Doors, Host, HostOptions, LINGER_MS, ListenError, Opening, Placing, Plan,
            RingError, Setup, Siblings, SocketFile, SocketFileError, StartError, Uring, UringOptions, Way,
            bind, bind_file, choose_backend, listen, missing_operations, with_echo,
        };
    }
}

/// The text of INFO.
pub mod info {
    pub use pinion_turn::info::{Seen, human, needs_commands, render};
}

/// Memory budgets and reservations.
pub mod ledger {
    pub use pinion_command::budget::ledger::{
        Budget, Budgets, Claimant, Lease, Leases, Ledger, OVERDRAFT_BYTES_MAX, Pool, Pressure,
        RECEIVE_BUFFER_BYTES, Shares, Transit, Use,
    };
}

/// The server's log.
pub mod logging {
    pub use pinion_host::observe::logging::{
        Format, LEVEL, LEVELS, Logs, NODE, Options, QUEUE_LINES, level_named, name_of,
    };

    /// Rate limits for repeated messages.
    pub mod limit {
        pub use pinion_host::observe::logging::limit::{KINDS_MAX, LINES_MAX, Limits, WINDOW_MILLIS};
    }

    /// The format of a log line.
    pub mod line {
        pub use pinion_host::observe::logging::line::{BYTES_MAX, Line, Rfc3339};
    }
}

/// The replies of MEMORY.
pub mod memory {
    pub use pinion_turn::memory::Memory;
}

/// Queues and published snapshots between threads.
pub mod mesh {
    pub use pinion_command::mesh::{MESH_RING_SLOTS, Mesh, Parking};

    /// Blocking jobs that a core passes to another thread.
    pub mod chore {
        pub use pinion_command::mesh::chore::{
            Answer, Chore, NOBODY, TOO_MANY, WAITING_MAX, read_answer, write_answer,
        };
    }

    /// Values that one thread publishes and all cores read.
    pub mod publish {
        pub use pinion_command::mesh::publish::{Published, Seen};
    }
}

/// Messages between cores.
pub mod message {
    pub use pinion_cluster::exchange::message::{
        Item, Items, Message, Nonsense, REPLY_BYTES_MIN, ReadAfter, Subject, begin_answer, begin_bus,
        begin_replies, begin_requests, put_batch, put_frame, put_nudge, put_parking, put_question, put_quiet,
        put_read, put_replies_to, put_reply, put_requests_of, put_shown, put_trail,
    };
}

/// The counters of a core.
pub mod metrics {
    pub use pinion_host::observe::metrics::{Counters, Kind, Pace};
}

/// Starts, reloads and stops a server.
pub mod node {
    pub use pinion_node::{
        Allocator, Directory, DirectoryError, FoundingError, LOCK_FILE, Load, NodeError, OPEN_FILES_MIN,
        Reload, Supervisor, look_at_hardware, look_at_resources, make_room_for, members, members_at,
        remove_member, remove_member_at, report_panics, run, run_with_warnings, watch,
    };

    /// Opens the directories on further disks.
    #[doc(hidden)]
    pub mod volumes {
        pub use pinion_node::volumes::{Opened, RECORD, check, open};
    }

    /// Reads the key file for encryption at rest.
    pub mod key_file {
        pub use pinion_node::key_file::{create, open, random_key, read, replace};
    }

    /// The rows that store the records of the gateways.
    pub mod records {
        pub use pinion_node::records::{decode, encode};
    }

    /// The signals that stop or reload a server.
    pub mod signal {
        pub use pinion_node::signal::{Asked, StopSignals};
    }
}

/// The Redis protocol.
pub mod resp {
    pub use pinion_command::protocol::resp::{
        Arguments, Encoder, Limits, Next, OwnedRequest, Parser, Protocol, ProtocolError, Request, parse_i64,
    };

    /// The limits of a request.
    pub mod limits {
        pub use pinion_command::protocol::resp::limits::{
            ARGUMENTS_MAX, ARGUMENTS_UNAUTHENTICATED_MAX, BULK_BYTES_MAX, BULK_UNAUTHENTICATED_BYTES_MAX,
            LINE_BYTES_MAX, Limits, REQUEST_BYTES_MAX,
        };
    }
}

/// The latency histograms that a core exports.
pub mod series {
    pub use pinion_host::observe::series::{
        FAMILIES, FOLLOWER_PARTS, Name, SOCKET_WAITS, Sample, Series, TOTAL, TRANSACTION_STAGES, Untaken,
    };
}

/// The slow log.
pub mod slow {
    pub use pinion_host::observe::slow::{LOG_MAX, Record, SLOWEST_MAX, Slow, newest, read, slowest, write};

    /// Shortened copies of requests.
    pub mod sketch {
        pub use pinion_host::observe::slow::sketch::{BYTES_MAX, draft, finish, show, shown, write};
    }
}

/// The latency monitor.
pub mod spikes {
    pub use pinion_host::observe::spikes::{
        Event, History, SAMPLES_MAX, Spikes, count_forgotten, doctor, graph, merge,
    };
}

/// A histogram of durations.
pub mod spread {
    pub use pinion_host::observe::spread::{BYTES, PARTS, Spread};
}

/// The stages of a request.
pub mod stages {
    pub use pinion_host::observe::stages::{
        MARK_COUNT, STAGE_COUNT, STAGES, Stage, StageFigures, Stages, Trail,
    };
}

/// Work that delays a core.
pub mod stalls {
    pub use pinion_host::observe::stalls::{
        Away, CLASS_COUNT, CLASSES, DISK_STALL_MICROS, PHASE_COUNT, STALL_MICROS, Stall, Stalls,
    };
}

/// Storage statistics.
pub mod storage {
    pub use pinion_host::observe::storage::{FIGURES, Rows, Storage, encode, tell};
}

/// Command statistics.
pub mod tally {
    pub use pinion_host::observe::tally::{Label, Row, Tally};
}

/// The event loop of one core.
pub mod turn {
    pub use pinion_turn::turn::{Core, Draw, Settings};

    pub use crate::cluster::owner;

    /// The requests that one turn sends to one core or node.
    pub mod depart {
        pub use pinion_cluster::exchange::depart::{
            BATCH_BYTES_SOFT_MAX, Departure, OpenBatch, Spare, Written,
        };
    }

    /// The reply router.
    pub mod desk {
        pub use pinion_turn::router::{NextPage, Record, ReplyRouter as Desk};
    }

    /// Requests in flight for client connections.
    pub mod flight {
        pub use pinion_cluster::waiter::Waiter;

        /// Requests that travel together, and their waiters.
        pub type Flight = pinion_cluster::exchange::flight::Flight<Waiter>;

        /// All flights of a core.
        pub type Flights = pinion_cluster::exchange::flight::Flights<Waiter>;
    }

    /// Scatter-gather requests.
    pub mod gathering {
        pub use pinion_turn::gathering::{
            Elements, Gathering, Gatherings, Random, Report, Shape, Step, random_page,
        };
    }

    /// The per-turn budget for client input.
    pub mod portion {
        pub use pinion_turn::portion::{
            COMMANDS_MAX, LONG_COMMANDS_MIN, LONG_REPLY_BYTES_MAX, Made, Portion, REPLY_BYTES_MAX, SCANS_MAX,
            UNSEEN_COMMANDS_MAX, is_scan,
        };
    }

    /// Reports on the replicas of a node.
    pub mod replicas {
        pub use pinion_turn::replicas::{CoreStatus, NodeStatus, USAGE};
    }

    /// The replies of SLOWLOG and LATENCY.
    pub mod slowness {
        pub use pinion_turn::slowness::Slowness;
    }
}

/// The memory in use, by core.
pub mod usage {
    pub use pinion_command::budget::usage::{Share, Usage};
}

/// Figures of the process and its machine.
pub mod vitals {
    pub use pinion_host::observe::vitals::{Figures, READ_MILLIS, Vitals};
}

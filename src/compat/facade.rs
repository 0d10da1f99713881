//! The public paths of earlier releases, which the crate's documentation hides.
//!
//! A module here re-exports the module that replaces it, and adds the former names of its items as
//! hidden aliases. New code uses the workspace's crates directly. `cargo xtask api` checks that no
//! path is lost.

#[doc(hidden)]
pub use k3sup_rs_backup as backup;
#[doc(hidden)]
pub use k3sup_rs_core::{digest, error, limits, secret, vault};
#[doc(hidden)]
pub use k3sup_rs_executor as executor;
#[doc(hidden)]
pub use k3sup_rs_k3s as k3s;
#[doc(hidden)]
pub use k3sup_rs_node::{etcd, node};
#[doc(hidden)]
pub use k3sup_rs_runner as runner;
#[doc(hidden)]
pub use k3sup_rs_runner::control;
#[doc(hidden)]
pub use k3sup_rs_ssh as ssh;
#[doc(hidden)]
pub use k3sup_rs_store::{raft, rpc, store};

/// High-availability logic: quorum arithmetic, the bootstrap-or-join decision, names and paths, and
/// health checks for hosts and clusters.
pub mod cluster {
    pub use k3sup_rs_cluster::*;

    #[doc(hidden)]
    pub mod apart {
        #[doc(hidden)]
        pub use k3sup_rs_cluster::split_brain::have_disjoint_members as are_apart;
        pub use k3sup_rs_cluster::split_brain::*;
    }

    /// Evaluates measurements and returns findings. Used by `preflight`, which runs before anything is
    /// changed, and by `doctor`, which inspects a running cluster.
    pub mod checks {
        pub use k3sup_rs_cluster::checks::*;
        #[doc(hidden)]
        pub use k3sup_rs_cluster::checks::{
            ClockOffset as ClockSeen, ClusterFacts as Scene, HostObservation as HostSeen,
            NetworkTopology as Wiring, PortObservation as PortSeen, ProbeObservation as ProbeSeen,
            RequiredPort as Need, SpaceObservation as SpaceSeen,
        };
    }

    /// Computes the results of a failure drill from the times of acknowledged writes and injected
    /// failures. Performs no I/O. Times are milliseconds since the start of the drill.
    pub mod drill {
        pub use k3sup_rs_cluster::drill::*;
        #[doc(hidden)]
        pub use k3sup_rs_cluster::drill::{
            DrillClientLog as Seen, DrillFailureKind as Kind, DrillRow as Row,
            InjectedFailure as Failure, NEVER_MS as UNENDED, evaluate_failure as row,
        };
    }

    /// The fence: a file in a server's data directory that marks a restore, recovery or rollback as in
    /// progress. Performs no I/O.
    pub mod fence {
        pub use k3sup_rs_cluster::fence::*;
        #[doc(hidden)]
        pub use k3sup_rs_cluster::fence::{
            FENCE_PATH as FENCE, FenceOperation as Operation, FenceStage as Stage,
            K3S_RESET_MARKER_PATH as K3S_MARK, LAST_RESTORE_PATH as RESTORED,
            backup_dir_name as aside,
        };
    }

    /// Logic specific to real K3s: its settings, the settings that all servers must share, and the
    /// diagnosis of failed joins.
    pub mod k3s {
        pub use k3sup_rs_cluster::k3s::*;

        #[doc(hidden)]
        pub mod adopted {
            pub use k3sup_rs_k3s::adopted::*;
            #[doc(hidden)]
            pub use k3sup_rs_k3s::adopted::{AdoptedInventory as Adopted, AdoptedNode as Node};
        }

        /// Diagnoses why a K3s node does not start, by mapping its log to a cause and a remedy. Performs no
        /// I/O.
        pub mod diagnose {
            #[doc(hidden)]
            pub use k3sup_rs_cluster::k3s::diagnose::log_excerpt as telling_lines;
            pub use k3sup_rs_cluster::k3s::diagnose::*;
        }

        /// The K3s settings that an inventory may put in `config`, for servers and for agents.
        pub mod flags {
            pub use k3sup_rs_cluster::k3s::flags::*;
            #[doc(hidden)]
            pub use k3sup_rs_cluster::k3s::flags::{
                server_components as duties, settings_for_role as of_role,
                settings_for_server_role as of_server_role,
            };
        }

        /// Discovers an existing K3s installation on a host, whoever installed it: its service and its
        /// settings.
        pub mod installed {
            pub use k3sup_rs_cluster::k3s::installed::*;
            #[doc(hidden)]
            pub use k3sup_rs_cluster::k3s::installed::{
                K3sInstallation as Installed, config_from_arguments as of_arguments,
            };
        }

        #[doc(hidden)]
        pub mod kubeconfig {
            pub use k3sup_rs_k3s::kubeconfig::*;
            #[doc(hidden)]
            pub use k3sup_rs_k3s::kubeconfig::{adapt_for_remote_use as adapted, merge as merged};
        }
    }

    /// The names and paths of provisioned files and services, for each distribution and for lab hosts.
    pub mod layout {
        pub use k3sup_rs_cluster::layout::*;
        #[doc(hidden)]
        pub use k3sup_rs_cluster::layout::{
            ServerComponents as Duties, external_installation as kept,
        };
    }

    /// Decides whether a node can safely be removed or replaced. Maps a cluster view to a plan or a
    /// refusal, without I/O.
    pub mod members {
        pub use k3sup_rs_cluster::members::*;
        #[doc(hidden)]
        pub use k3sup_rs_cluster::members::{
            RemovalImpact as Leaving, removal_impact as leave,
            should_add_before_removing as adds_first,
        };
    }

    /// Quorum arithmetic: how many voters must agree, and how many may fail. Pure.
    pub mod quorum {
        #[doc(hidden)]
        pub use k3sup_rs_core::quorum::fault_tolerance as survives;
        pub use k3sup_rs_core::quorum::*;
    }

    /// Plans the steps of a restore, recovery or rollback from the observed state of the hosts.
    /// Performs no I/O.
    pub mod restore {
        pub use k3sup_rs_cluster::restore::*;
        #[doc(hidden)]
        pub use k3sup_rs_cluster::restore::{
            RestoreBlocker as Halt, RestoreIntent as Intent, RestoreServerState as Seen,
            RestoreStep as Step, find_unfinished_intent as unfinished, next_batch as together,
            rollback_intent as undo,
        };
    }

    /// Rolling changes: the order of the servers, and the conditions before each one stops and after it
    /// returns.
    pub mod rolling {
        pub use k3sup_rs_cluster::rolling::*;
        #[doc(hidden)]
        pub use k3sup_rs_cluster::rolling::{
            check_can_stop as spare, check_caught_up as caught_up, check_feasible as feasible,
            should_transfer_leadership as hands_over,
        };

        /// Decides which version may follow which. Every path to another version goes through this check.
        pub mod skew {
            pub use k3sup_rs_cluster::rolling::skew::*;
            #[doc(hidden)]
            pub use k3sup_rs_cluster::rolling::skew::{
                SkewDatastore as Store, check_version_skew as judge,
            };

            /// Checks that the nodes in `now`, given as name and version, may all move to the version `to`.
            #[doc(hidden)]
            #[deprecated(note = "use `check_version_skew`")]
            pub fn allowed(
                now: &[(&str, &str)],
                to: &str,
            ) -> Result<(), k3sup_rs_cluster::safety::SafetyFinding> {
                let node = |&(node, now): &(&str, &str)| NodeVersion {
                    node: node.to_owned(),
                    is_server: true,
                    now: Some(now.to_owned()),
                    to: Some(to.to_owned()),
                };
                check_version_skew(SkewDatastore::Etcd, &now.iter().map(node).collect::<Vec<_>>())
            }
        }
    }

    /// Safety rules, and the findings that report their violation by a plan or a step. Performs no I/O.
    pub mod safety {
        #[doc(hidden)]
        pub use k3sup_rs_cluster::safety::SafetyRule as Rule;
        pub use k3sup_rs_cluster::safety::*;
    }

    /// Snapshot metadata, naming, retention, schedules and S3 locations.
    pub mod snapshots {
        pub use k3sup_rs_cluster::snapshots::*;
        #[doc(hidden)]
        pub use k3sup_rs_cluster::snapshots::{
            ServerSnapshotStatus as SnapshotStanding, is_safety_snapshot as is_safety,
        };

        /// Normalizes S3 endpoints. Users write a URL, but K3s's client accepts only a host and port.
        pub mod endpoint {
            #[doc(hidden)]
            pub use k3sup_rs_cluster::snapshots::endpoint::normalize_s3_endpoint as settle;
            pub use k3sup_rs_cluster::snapshots::endpoint::*;
        }

        /// Parses and validates recurring schedules.
        pub mod schedule {
            pub use k3sup_rs_cluster::snapshots::schedule::*;
            #[doc(hidden)]
            pub use k3sup_rs_cluster::snapshots::schedule::{
                check_cron_job_schedule as cron_job_takes, check_k3s_schedule as k3s_takes,
                parse_duration as duration,
            };
        }
    }
}

#[doc(hidden)]
pub mod host {
    pub use k3sup_rs_executor::*;
    #[doc(hidden)]
    pub use k3sup_rs_node_admin::{certificates, serve};

    #[doc(hidden)]
    pub mod protocol {
        pub use k3sup_rs_cluster::protocol::*;
        #[doc(hidden)]
        pub use k3sup_rs_cluster::protocol::{
            ChangeResult as Done, DownloadTarget as Save, HostHttpResponse as HttpAnswer,
            ListenOutcome as Opened, MachineFacts as Machine, MeasureRequest as Measure,
            MeasureResult as Measured, PROTOCOL_FINGERPRINT as MARK, PortListener as Listener,
            ProbeEndpoint as Door, ProbeOutcome as Reached, ReadResult as Observed,
            has_protocol_fingerprint as is_marked,
        };
    }
}

/// Inventories in Ansible's formats: hosts, groups, variables and connection settings.
pub mod inventory {
    pub use k3sup_rs_ansible::inventory::*;
    #[doc(hidden)]
    pub use k3sup_rs_ansible::inventory::{
        HostMention as Place, InventoryDocument as Source, InventoryRequest as Request,
        InventorySources as Sources, ValidationLevel as Need, resolve_connection as reached,
    };
}

/// Loopback hosts for trying things out, each with an SSH server, a directory and a small
/// supervisor.
pub mod lab {
    #[doc(hidden)]
    pub use k3sup_rs_lab::ensure_running as ensure;
    pub use k3sup_rs_lab::*;

    /// Manages lab hosts from the outside: start, stop, kill, remove and list.
    pub mod hosts {
        #[doc(hidden)]
        pub use k3sup_rs_lab::hosts::ensure_running as ensure;
        pub use k3sup_rs_lab::hosts::*;
    }
}

/// Ansible-style modules: typed arguments, host observations and a pure plan of changes.
pub mod modules {
    pub use k3sup_rs_ansible::modules::*;
    #[doc(hidden)]
    pub use k3sup_rs_ansible::modules::{
        DiffSide as Side, FetchItem as Fetched, FetchItemKind as FetchedKind, HostState as World,
        ModuleInput as Input, ModuleSpec as Spec, PythonArchive as Archive, WaitCondition as Until,
        external_module as foreign, split_script_line as script_of,
    };
}

/// Regular expressions with the syntax of Python's `re`, which playbooks use.
pub mod pattern {
    #[doc(hidden)]
    pub use k3sup_rs_ansible::pattern::RegexFlags as Flags;
    pub use k3sup_rs_ansible::pattern::*;
}

/// Certificates, the cluster's CAs, and tokens.
pub mod pki {
    pub use k3sup_rs_core::pki::*;
    #[doc(hidden)]
    pub use k3sup_rs_core::pki::{
        CertificatePurpose as Purpose, LeafSpec as Leaf, TlsDirectory as Tree,
        TlsDirectoryError as TreeError,
    };

    /// Certificate authorities and the certificates that they issue. Keys are ECDSA P-256; CAs are
    /// valid for ten years and leaves for one.
    pub mod authority {
        pub use k3sup_rs_core::pki::authority::*;
        #[doc(hidden)]
        pub use k3sup_rs_core::pki::authority::{
            CertificatePurpose as Purpose, LeafSpec as Leaf, generate_key as fresh_key,
        };
    }

    /// Private files: created with mode 0600 in 0700 directories and replaced atomically. Looser modes
    /// are tightened.
    pub mod files {
        pub use k3sup_rs_core::pki::files::*;
        #[doc(hidden)]
        pub use k3sup_rs_core::pki::files::{
            create_private_directory as private_directory, restrict_permissions as narrow,
        };
    }

    /// Reads a certificate's subject, issuer, names and expiry.
    pub mod inspect {
        #[doc(hidden)]
        pub use k3sup_rs_core::pki::inspect::CertificateInfo as Facts;
        pub use k3sup_rs_core::pki::inspect::*;
    }

    /// The files of a CA rollover, under `<data-dir>/server/tls`.
    pub mod rollover {
        #[doc(hidden)]
        pub use k3sup_rs_core::pki::rollover::TrustedCas as Believed;
        pub use k3sup_rs_core::pki::rollover::*;
    }

    /// rustls configurations for servers and clients, using ring with TLS 1.2 and 1.3.
    pub mod tls {
        pub use k3sup_rs_core::pki::tls::*;
        #[doc(hidden)]
        pub use k3sup_rs_core::pki::tls::{
            ReloadableCert as Shown, TrustRoots as Roots,
            client_with_reloadable_cert as client_showing, client_with_roots as client_believing,
            client_without_verification as client_believing_anybody,
            server_with_reloadable_cert as server_showing, server_with_roots as server_believing,
            server_with_versions as server_speaking,
        };
    }

    /// The files under `<data-dir>/server/tls`: long-lived CAs, and leaf certificates that are renewed
    /// at startup.
    pub mod tree {
        pub use k3sup_rs_core::pki::tree::*;
        #[doc(hidden)]
        pub use k3sup_rs_core::pki::tree::{
            LeafCertificates as Leaves, LeafIdentity as Owner, TlsDirectory as Tree,
            TlsDirectoryError as TreeError,
        };
    }
}

/// The plan as a value: ordered steps with reasons and diffs, and the safety checks on them. Does
/// no I/O.
pub mod plan {
    pub use k3sup_rs_ansible::plan::*;
    #[doc(hidden)]
    pub use k3sup_rs_ansible::plan::{
        QuorumHazard as Danger, is_volatile as moves_by_itself, reads_files as is_of_files,
    };

    /// Evaluates templated task keywords at the time that they are needed.
    pub mod keywords {
        pub use k3sup_rs_ansible::plan::keywords::*;
        #[doc(hidden)]
        pub use k3sup_rs_ansible::plan::keywords::{
            KeywordValue as Value, eval_keyword as said, merge_arguments as arguments,
        };
    }
}

/// Parses playbooks in Ansible's syntax into typed plays, blocks and tasks. Does no I/O.
pub mod playbook {
    pub use k3sup_rs_ansible::playbook::*;
    #[doc(hidden)]
    pub use k3sup_rs_ansible::playbook::{
        DynamicInclude as Later, HostOrder as Order, IncludeSource as From,
        IncludedTasks as Opened, PlaybookRole as Role, PlaybookSource as Source,
        SpannedText as Text, TaskItem as Item, TaskLocation as Place, VarLayer as Layer,
        VarsPrompt as Prompt, expand_include as open,
    };

    /// Flattens a play into a list of steps and tracks which steps a host runs after a failure.
    pub mod program {
        pub use k3sup_rs_ansible::playbook::program::*;
        #[doc(hidden)]
        pub use k3sup_rs_ansible::playbook::program::{
            FailureOutcome as Caught, HostFlow as Flow, PlayProgram as Program,
            ProgramStep as Step, TaskVarLayers as Layers,
        };
    }
}

/// The protocol between the control node and a host: reads, changes and their responses.
pub mod protocol {
    pub use k3sup_rs_cluster::protocol::*;
    #[doc(hidden)]
    pub use k3sup_rs_cluster::protocol::{
        ChangeResult as Done, DownloadTarget as Save, HostHttpResponse as HttpAnswer,
        ListenOutcome as Opened, MachineFacts as Machine, MeasureRequest as Measure,
        MeasureResult as Measured, PROTOCOL_FINGERPRINT as MARK, PortListener as Listener,
        ProbeEndpoint as Door, ProbeOutcome as Reached, ReadResult as Observed,
        has_protocol_fingerprint as is_marked,
    };
}

#[doc(hidden)]
pub mod remote {
    pub use k3sup_rs_ssh::*;

    /// Host key verification.
    pub mod hostkey {
        pub use k3sup_rs_ssh::hostkey::*;
        #[doc(hidden)]
        pub use k3sup_rs_ssh::hostkey::{
            HostKeyVerdict as Verdict, KeyAcceptance as Accepted, KeyPreferences as Wanted,
            KnownHostsLocation as Place, KnownHostsRecord as Record,
        };
    }
}

#[doc(hidden)]
pub mod run {
    #[doc(hidden)]
    pub use k3sup_rs_distribution::settings::{
        configured_address as said_address, configured_vip as said_vip, eval_host_var as said,
    };
    #[doc(hidden)]
    pub use k3sup_rs_k3s::{
        PinnedK3s as Named, pinned_k3s as k3s_named, resolve_k3s_channel as k3s_newest,
    };
    pub use k3sup_rs_runner::*;
    #[doc(hidden)]
    pub use k3sup_rs_runner::{
        JournalFooter as Ending, JournalHeader as Beginning, LibraryFile as Found,
        NodeLocation as Place, OperationLock as VerbLock, PreviewRequest as Wish,
        SharedSearchPaths as Shared, SurveyPurpose as Purpose,
    };

    /// Derives a node's addresses, ports and paths from the inventory and the host's facts.
    pub mod address {
        #[doc(hidden)]
        pub use k3sup_rs_distribution::settings::{
            configured_address as said_address, configured_vip as said_vip, eval_host_var as said,
            server_port, server_url,
        };
        #[doc(hidden)]
        pub use k3sup_rs_k3s::server_components as duties;
        #[doc(hidden)]
        pub use k3sup_rs_runner::address::NodeLocation as Place;
        pub use k3sup_rs_runner::address::*;
    }

    /// Reads the history of past runs from their journals.
    pub mod history {
        pub use k3sup_rs_runner::history::*;
        #[doc(hidden)]
        pub use k3sup_rs_runner::history::{
            RunHistory as Story, RunRecord as Record, RunStatus as Outcome, load_run as story,
        };
    }

    /// Turns each host's inventory variables into connection settings, and opens sessions.
    pub mod reach {
        pub use k3sup_rs_runner::reach::*;
        #[doc(hidden)]
        pub use k3sup_rs_runner::reach::{
            InventoryConnector as Reach, LoginOptions as Asked, ProgressCallback as Told,
        };
    }
}

/// Ansible's Jinja templates, implemented on `minijinja`.
pub mod template {
    pub use k3sup_rs_ansible::template::*;
    #[doc(hidden)]
    pub use k3sup_rs_ansible::template::{
        EvaluatedValue as Evaluated, LookupContext as Outside, PathMetadata as Entry,
        PluginKind as Plugin, RenderedText as Rendered, UrlLookupRequest as Request,
        restore_trailing_newlines as with_ends, strip_final_newline as without_end,
    };
}

/// The version of this program, and of other binaries. The only I/O is reading a binary.
pub mod version {
    pub use k3sup_rs_core::version::*;
    #[doc(hidden)]
    pub use k3sup_rs_core::version::{
        binary_version as of_binary, current_version as own, file_version as of_file,
        k3s_binary_version as of_k3s,
    };
}

/// YAML with a line and column for every key and value. This is the only module that uses
/// `saphyr-parser` and `serde_yaml`.
pub mod yaml {
    pub use k3sup_rs_core::yaml::*;
    #[doc(hidden)]
    pub use k3sup_rs_core::yaml::{
        SourceDiagnostic as Finding, SourcePosition as Mark, YamlDumpOptions as Looks,
    };
}

//! Tests of the table, of the file and of a single node. `tests/integration/raft.rs` has those of whole fleets.

use std::path::Path;
use std::sync::Arc;

use openraft::raft::VoteRequest;
use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _};
use openraft::testing::{StoreBuilder, Suite, blank_ent};
use openraft::{StorageError, StorageHelper, Vote};
use tempfile::{TempDir, tempdir};

use crate::file::{VoterFile, VoterFileError};
use crate::leases::{LeaseChange, LeaseTable, LeaseWrite, MAX_LEASES};
use crate::machine::LeaseMachine;
use crate::network::VoterNetwork;
use crate::node::VoterNode;
use crate::protocol::{RaftEnvelope, RaftReply, RaftRequest, RaftTypes};
use crate::settings::{RaftSettings, VoterSettings};
use crate::test_pki::Authority;
use bellwether_net::tls::{
    CertificateSource, ClientSettings, ClientTls, MinVersion, ServerSettings, ServerTls,
};

fn write(change: LeaseChange) -> LeaseWrite {
    LeaseWrite {
        cluster: "app".to_owned(),
        change,
    }
}

fn acquire(holder: &str, after: Option<u64>, above: u64) -> LeaseWrite {
    write(LeaseChange::Acquire {
        after,
        above,
        holder: holder.to_owned(),
        lasts_ms: 5000,
    })
}

#[test]
fn a_write_to_a_version_that_is_gone_changes_nothing() {
    let mut table = LeaseTable::default();
    assert_eq!(table.apply(acquire("a", None, 0), 2).unwrap().epoch, 2);
    assert_eq!(table.apply(acquire("b", None, 0), 3), None);
    let renewed = table.apply(write(LeaseChange::Renew { version: 2 }), 4).unwrap();
    assert_eq!((renewed.epoch, renewed.version), (2, 4));
    assert_eq!(table.apply(acquire("b", Some(2), 0), 5), None);
    let next = table.apply(acquire("b", Some(4), 0), 6).unwrap();
    assert_eq!(table.apply(write(LeaseChange::Renew { version: 4 }), 7), None);
    assert_eq!(table.apply(write(LeaseChange::Move { epoch: 2 }), 8), None);
    assert_eq!(table.get("app"), Some(next));
}

#[test]
fn a_lease_that_is_moving_is_not_renewed() {
    let mut table = LeaseTable::default();
    table.apply(acquire("a", None, 0), 2);
    assert!(
        table
            .apply(write(LeaseChange::Move { epoch: 2 }), 3)
            .unwrap()
            .is_moving
    );
    assert_eq!(table.apply(write(LeaseChange::Renew { version: 2 }), 4), None);
    assert!(!table.apply(acquire("b", Some(2), 0), 5).unwrap().is_moving);
}

#[test]
fn epochs_exceed_those_of_an_earlier_fleet() {
    let mut table = LeaseTable::default();
    assert_eq!(table.apply(acquire("a", None, 900), 2).unwrap().epoch, 901);
    assert_eq!(table.apply(acquire("b", Some(2), 0), 3).unwrap().epoch, 902);
}

#[test]
fn a_full_table_takes_no_new_cluster() {
    let mut table = LeaseTable::default();
    let of = |cluster: usize| LeaseWrite {
        cluster: cluster.to_string(),
        ..acquire("a", None, 0)
    };
    for cluster in 0..MAX_LEASES {
        table.apply(of(cluster), 1);
    }
    assert_eq!(table.admits(&of(0)), Ok(()));
    assert!(
        table
            .admits(&of(MAX_LEASES))
            .unwrap_err()
            .contains("limit of 10000")
    );
}

struct NewFiles;

impl StoreBuilder<RaftTypes, VoterFile, LeaseMachine, TempDir> for NewFiles {
    async fn build(&self) -> Result<(TempDir, VoterFile, LeaseMachine), StorageError<u64>> {
        let folder = tempdir().unwrap();
        let file = VoterFile::open(&folder.path().join("raft"), "a").unwrap();
        Ok((folder, file.clone(), LeaseMachine::restore(file).await?))
    }
}

#[test]
fn the_file_passes_the_storage_tests_of_openraft() {
    Suite::test_all(NewFiles).unwrap();
}

#[tokio::test]
async fn a_file_of_version_1_is_read() {
    let folder = tempdir().unwrap();
    let path = folder.path().join("raft");
    std::fs::write(&path, include_bytes!("../../tests/stored/raft-1.db")).unwrap();
    let mut file = VoterFile::open(&path, "a").unwrap();
    let mut machine = LeaseMachine::restore(file.clone()).await.unwrap();
    let state = StorageHelper::new(&mut file, &mut machine)
        .get_initial_state()
        .await
        .unwrap();
    assert_eq!(*state.vote_ref(), Vote::new_committed(1, file.id));
    assert_eq!(state.membership_state.effective().voter_ids().count(), 3);
    // The snapshot has version 190, and the log has the rest.
    let lease = machine.leases(|leases| leases.get("scheduler")).unwrap();
    assert_eq!(
        (&*lease.holder, lease.epoch, lease.version, lease.is_moving),
        ("10.0.0.13:8080", 73, 348, true)
    );
}

#[test]
fn files_of_others_are_refused_and_left_alone() {
    let folder = tempdir().unwrap();
    let path = folder.path().join("raft");
    let refusal = |name| {
        let before = std::fs::read(&path).unwrap();
        let error = VoterFile::open(&path, name).unwrap_err();
        assert_eq!(std::fs::read(&path).unwrap(), before);
        error.to_string()
    };
    let change = |sql| {
        rusqlite::Connection::open(&path)
            .unwrap()
            .execute_batch(sql)
            .unwrap();
    };
    let open = VoterFile::open(&path, "a").unwrap();
    assert_eq!(VoterFile::open(&path, "a").unwrap_err(), VoterFileError::Locked);
    drop(open);
    assert_eq!(refusal("b"), "it belongs to voter `a`, not to `b`");
    change("PRAGMA user_version = 2");
    assert!(refusal("a").contains("format version 2"));
    change("PRAGMA application_id = 0");
    assert!(refusal("a").contains("other content"));
    std::fs::write(&path, "listeners: {}\n").unwrap();
    assert!(refusal("a").contains("not a database"));
}

#[tokio::test]
async fn writes_are_forced_and_a_full_disk_acknowledges_nothing() {
    let folder = tempdir().unwrap();
    let mut file = VoterFile::open(&folder.path().join("raft"), "a").unwrap();
    let synchronous = file.transact(|file| {
        file.pragma_update(None, "max_page_count", 1)?;
        Ok(file.query_row("PRAGMA synchronous", [], |row| row.get::<_, i64>(0))?)
    });
    assert_eq!(synchronous.await.unwrap(), 2, "FULL");
    let entries = (0..1000).map(|index| blank_ent::<RaftTypes>(1, 1, index));
    file.blocking_append(entries).await.unwrap_err();
    assert_eq!(
        file.failure(),
        Some(VoterFileError::Disk("database or disk is full".to_owned()))
    );
    assert_eq!(file.get_log_state().await.unwrap().last_log_id, None);
}

/// Starts a node with this file, and returns whether it grants the vote.
fn grants(path: &Path, to: u64, vote: Vote<u64>) -> Result<bool, String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let network = VoterNetwork::new(tokio::sync::watch::channel(settings(path)).1);
        let node = VoterNode::start(VoterFile::open(path, "a").unwrap(), "a".to_owned(), network).await?;
        let request = RaftRequest::Vote(to, VoteRequest::new(vote, None));
        match node
            .respond(RaftEnvelope {
                fleet: "default".to_owned(),
                request,
            })
            .await?
        {
            RaftReply::Vote(response) => Ok(response.vote_granted),
            other => panic!("{other:?}"),
        }
    })
}

fn settings(file: &Path) -> VoterSettings {
    let mut authority = Authority::new("fleet");
    let issued = authority.issue("a", &["fleet"]);
    let server = ServerSettings {
        acme: None,
        spiffe: None,
        certificates: vec![CertificateSource {
            cert: issued.cert,
            key: issued.key,
            names: Vec::new(),
        }],
        min_version: MinVersion::Tls13,
        client_auth: None,
        alpn: Vec::new(),
    };
    let client = ClientSettings {
        server_name: None,
        ca: Some(authority.ca().to_owned()),
        identity: None,
        min_version: MinVersion::Tls13,
        peer_names: Vec::new(),
        spiffe: None,
        insecure_skip_verify: false,
        alpn: Vec::new(),
    };
    VoterSettings {
        name: "a".to_owned(),
        address: "127.0.0.1:0".parse().unwrap(),
        file: file.to_owned(),
        tls: Arc::new(ServerTls::load(&server, &bellwether_net::tls::ClientRules::default(), None).unwrap()),
        raft: RaftSettings {
            fleet: "default".to_owned(),
            voters: [].into(),
            tls: Arc::new(ClientTls::load(&client).unwrap()),
        },
    }
}

#[test]
fn a_voter_keeps_to_its_vote_after_a_restart_and_after_the_loss_of_its_file() {
    let folder = tempdir().unwrap();
    let path = folder.path().join("raft");
    let id = VoterFile::open(&path, "a").unwrap().id;
    let rival = Vote::new(7, 2);
    assert_eq!(grants(&path, id, Vote::new(7, 4)), Ok(true));
    assert_eq!(grants(&path, id, rival), Ok(false));

    // Control: without the row, the voter votes a second time.
    rusqlite::Connection::open(&path)
        .unwrap()
        .execute_batch("DELETE FROM state WHERE key = 'vote'")
        .unwrap();
    assert_eq!(grants(&path, id, rival), Ok(true));

    std::fs::remove_file(&path).unwrap();
    assert!(grants(&path, id, rival).unwrap_err().contains("another file"));
}

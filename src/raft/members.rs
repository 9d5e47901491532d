//! Membership: the first start of a fleet, and the replacement of a voter.
//!
//! Invariant: a fleet is formed only if *all* configured voters are blank and have the same list of voters. So neither a lost
//! file nor a wrong list can start a second fleet beside the first.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::{ChangeMembers, Raft};

use crate::link::VoterLinks;
use crate::protocol::{RaftMember, RaftTypes, text};

/// Forms the fleet if that is safe and this voter has the first name. An error says what a blank voter waits for.
pub(crate) async fn bootstrap(
    raft: &Raft<RaftTypes>,
    own_name: &str,
    links: &VoterLinks,
) -> Result<(), String> {
    let configured = &links.settings.voters;
    let own_id = raft.metrics().borrow().id;
    let (mut members, mut missing) = (BTreeMap::new(), None);
    for (name, address) in configured {
        match links.status(address).await {
            Err(error) => {
                missing = Some(format!(
                    "the first start needs all voters, also {name} ({address}): {error}"
                ));
            }
            Ok(status) if status.members.contains_key(&own_id) => return Ok(()),
            Ok(status) if !status.is_blank => {
                let is_known = status.members.values().any(|member| member.name == own_name);
                let old = if is_known { own_name } else { "OLD" };
                let own = configured.get(own_name).map_or("", String::as_str);
                return Err(format!(
                    "its file is new, but the fleet exists: run `bellwether fleet replace {old} {own}`"
                ));
            }
            Ok(status) if status.name != *name || status.configured != *configured => {
                let list: Vec<_> = status
                    .configured
                    .iter()
                    .map(|(name, address)| format!("{name} ({address})"))
                    .collect();
                return Err(format!(
                    "`fleet.raft` differs between the voters: {address} is {}, and lists {}",
                    status.name,
                    list.join(", ")
                ));
            }
            Ok(status) => {
                members.insert(
                    status.id,
                    RaftMember {
                        name: status.name,
                        address: address.clone(),
                    },
                );
            }
        }
    }
    if let Some(missing) = missing {
        return Err(missing);
    }
    if configured.keys().next().is_some_and(|first| first == own_name) {
        raft.initialize(members).await.map_err(text)?;
    }
    Ok(())
}

/// Replaces a voter by the proxy at `address`. Runs on the leader, and can be repeated after a failure at any step.
pub(crate) async fn replace(
    raft: &Raft<RaftTypes>,
    links: &VoterLinks,
    name: &str,
    address: Option<String>,
) -> Result<(), String> {
    let membership = raft.metrics().borrow().membership_config.membership().clone();
    let voters = || {
        membership
            .voter_ids()
            .filter_map(|id| Some((id, membership.get_node(&id)?)))
    };
    let Some((_, old)) = voters().find(|(_, member)| member.name == name) else {
        let mut names: Vec<_> = voters().map(|(_, member)| member.name.as_str()).collect();
        names.sort_unstable();
        return Err(format!(
            "there is no voter `{}`, only {}",
            name.escape_default(),
            names.join(", ")
        ));
    };
    let address = address.unwrap_or_else(|| old.address.clone());
    let new = links.status(&address).await;
    let new = new.map_err(|error| format!("the new voter must be running at {address}: {error}"))?;
    if !new.is_blank && membership.get_node(&new.id).is_none() {
        return Err(format!(
            "the file at {address} is that of a former voter or of another fleet: stop that proxy, delete the file, and start it"
        ));
    }
    // The other voters use the address too, so it must not be one that only works from here.
    if let Some(own) = new.configured.get(&new.name).filter(|own| **own != address) {
        return Err(format!(
            "the proxy at {address} has the `address` {own}: use that"
        ));
    }
    let request_class = || voters().filter(|(id, member)| member.name != name && *id != new.id);
    let wanted: BTreeSet<u64> = request_class().map(|(id, _)| id).chain([new.id]).collect();
    let keeps_size = membership
        .get_joint_config()
        .iter()
        .all(|voters| voters.len() == wanted.len());
    if !keeps_size || request_class().any(|(_, member)| member.name == new.name || member.address == address)
    {
        return Err(format!(
            "{} ({address}) is another voter already, or another replacement is unfinished",
            new.name
        ));
    }
    let abandoned: BTreeSet<u64> = membership.learner_ids().filter(|id| *id != new.id).collect();
    if !abandoned.is_empty() {
        change(raft, ChangeMembers::RemoveNodes(abandoned)).await?;
    }
    // This adds a learner, or changes the address of a voter. The latter is safe because requests name the ID of their target.
    let member = RaftMember {
        name: new.name,
        address,
    };
    let added = change(raft, ChangeMembers::SetNodes([(new.id, member)].into())).await?;
    catch_up(raft, new.id, added).await?;
    change(raft, ChangeMembers::ReplaceAllVoters(wanted))
        .await
        .map(drop)
}

/// Commits a change, and returns the index of its entry.
async fn change(raft: &Raft<RaftTypes>, change: ChangeMembers<u64, RaftMember>) -> Result<u64, String> {
    Ok(raft
        .change_membership(change, false)
        .await
        .map_err(text)?
        .log_id
        .index)
}

/// Waits until a node has the log up to this index, so that it is of use when it gets its vote.
async fn catch_up(raft: &Raft<RaftTypes>, id: u64, index: u64) -> Result<(), String> {
    let mut metrics = raft.metrics();
    let copied = metrics.wait_for(|metrics| {
        let matched = metrics.replication.as_ref().and_then(|all| *all.get(&id)?);
        matched.is_some_and(|matched| matched.index >= index)
    });
    match tokio::time::timeout(CATCH_UP, copied).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) | Err(_) => {
            Err("the new voter has not received the log yet: run the command again".to_owned())
        }
    }
}

const CATCH_UP: Duration = Duration::from_secs(4);

//! Finds the member that the user means.

use anyhow::bail;
use itertools::Itertools;
use lock_api::{MemberView, NodeId};

/// Finds the member with this name or id, and fails if several match. A name can look like an id. Names are also not
/// unique: if a node has lost its data, the old and the new member may have the same name.
pub(crate) fn resolve(text: &str, members: &[MemberView]) -> anyhow::Result<NodeId> {
    let matching: Vec<NodeId> = members
        .iter()
        .filter(|member| member.name == text || member.node_id.to_string() == text)
        .map(|member| member.node_id)
        .collect();
    match matching.as_slice() {
        [id] => Ok(*id),
        // An unknown id may belong to a former member. Let the cluster decide: repeating a removal is harmless.
        [] => match text.parse::<NodeId>() {
            Ok(id) if id.to_string() == text => Ok(id),
            _ => bail!("no member has the name `{text}`. Check `palisade status`."),
        },
        ids => bail!(
            "`{text}` can mean several members. Give an id instead: {}.",
            ids.iter().join(", ")
        ),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cluster::status::tests::cluster;

    #[test]
    fn members_are_found_by_unambiguous_name_or_id() {
        let mut members = cluster([
            json!({"node_id": "000000000001"}),
            json!({"node_id": "000000000002"}),
            json!({"node_id": "000000000003", "name": "b"}),
        ])
        .members;
        assert_eq!(resolve("a", &members).unwrap(), NodeId(1));
        assert_eq!(resolve("000000000003", &members).unwrap(), NodeId(3));
        let removed = resolve("0000000000ff", &members).unwrap();
        assert_eq!(removed, NodeId(255), "it was removed already");
        let unknown = resolve("c", &members).unwrap_err().to_string();
        assert!(unknown.contains("no member"), "{unknown}");
        let twice = resolve("b", &members).unwrap_err().to_string();
        assert!(twice.contains("000000000002, 000000000003"), "{twice}");
        members[1].name = "000000000001".to_owned();
        assert!(resolve("000000000001", &members).is_err());
    }
}

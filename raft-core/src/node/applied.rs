//! Serializes the answer to a proposal.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::consensus::pending::Applied;

#[derive(Serialize, Deserialize)]
#[serde(rename = "Applied")]
struct Fields<R> {
    index: u64,
    response: R,
}

impl<R: Serialize> Serialize for Applied<R> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let (index, response) = (self.index, &self.response);
        Fields { index, response }.serialize(out)
    }
}

impl<'de, R: Deserialize<'de>> Deserialize<'de> for Applied<R> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let Fields { index, response } = Fields::deserialize(input)?;
        Ok(Self { index, response })
    }
}

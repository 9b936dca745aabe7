//! Helps to test programs that use locks: [`FakeCluster`] for unit tests, and [`TestNode`], which runs a real node.
//! Needs the feature `testing`.

mod fake_cluster;
mod fake_jobs;
mod fake_table;
mod test_node;

pub use fake_cluster::FakeCluster;
pub use test_node::TestNode;

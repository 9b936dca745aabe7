/**
 * Helps to test code that uses locks: {@link palisade.client.testing.FakeCluster} in unit tests, and
 * {@link palisade.client.testing.TestNode} where a test needs a real node.
 */
package palisade.client.testing;

/** Helps to test code that uses locks. Both a `FakeCluster` and a `TestNode` give you a real `Client`. */

export { FakeCluster } from "./testing/fake-cluster.js";
export { TestNode } from "./testing/test-node.js";

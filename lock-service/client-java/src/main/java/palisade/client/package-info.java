/**
 * The client of Palisade, a distributed lock service. Begin with {@link palisade.client.PalisadeClient}.
 *
 * <p>To change this package, read {@code LockRequest} first, then {@code Lease}, then {@code Call}.
 */
package palisade.client;

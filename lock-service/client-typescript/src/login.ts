/**
 * Finds the cluster if the program names none: in the environment variables, or else in the file of `palisade login`.
 */

import { readFileSync } from "node:fs";
import path from "node:path";

import { findSaved, parseAddresses, type Address } from "./endpoints.js";
import { Authorities, decodeText, isQuoted, parseCertificates } from "./settings.js";

interface StoredCluster {
  readonly endpoints: readonly string[];
  readonly ca: string | undefined;
  readonly token: string | undefined;
}

interface GivenSettings {
  readonly token: string | undefined;
  readonly tokenFile: string | URL | undefined;
  readonly ca: Authorities | undefined;
}

interface FoundSettings extends GivenSettings {
  readonly endpoints: string | readonly string[];
  /** The addresses of the saved login that applies. */
  readonly saved: readonly Address[];
}

/**
 * Fills in the settings that the program did not give. The rules are the same in all languages: see
 * docs/reference/clients.md.
 */
export function findCluster(given: GivenSettings): FoundSettings {
  // Quotes around endpoints are ignored, so a variable with nothing else is empty.
  const endpoints = readVariable("ENDPOINTS")?.replace(/^[\s"']+/, "") || undefined;
  const { file, clusters, current } = readClusters();
  const name = readName("CLUSTER") ?? (endpoints === undefined ? current : undefined);
  let stored = name === undefined ? undefined : clusters.get(name);
  if (name !== undefined && !stored) {
    const known = [...clusters.keys()].join(", ") || "none";
    throw new TypeError(`there is no cluster "${name}" in ${file}; \`palisade login\` has stored: ${known}`);
  }
  if (endpoints !== undefined) {
    if (stored && !hasEndpoints(stored, endpoints)) {
      throw new TypeError("PALISADE_CLUSTER and PALISADE_ENDPOINTS name different clusters; set one of them");
    }
    // A stored access token only goes to the cluster for which it was stored.
    stored ??= [...clusters.values()].find((cluster) => hasEndpoints(cluster, endpoints));
  }
  const nodes = endpoints ?? stored?.endpoints;
  if (nodes === undefined) {
    throw new TypeError("no nodes: name them, set PALISADE_ENDPOINTS, or run `palisade login`");
  }
  let { token, tokenFile } = given;
  if (token === undefined) tokenFile ??= readName("TOKEN_FILE");
  if (tokenFile === undefined) token ??= readVariable("TOKEN") ?? stored?.token;
  const caFile = given.ca === undefined ? readName("CA") : undefined;
  let ca = caFile ? Authorities.read(caFile) : given.ca;
  if (stored?.ca) ca ??= new Authorities(parseCertificates(stored.ca, `the CA in ${file}`));
  return { endpoints: nodes, token, tokenFile, ca, saved: stored ? parseAddresses(stored.endpoints) : [] };
}

/** An empty variable counts as unset. */
function readVariable(name: string): string | undefined {
  return process.env[`PALISADE_${name}`]?.trim() || undefined;
}

/** Reads a variable that names a file or a cluster. The error leaves out the value, which may be a secret. */
function readName(variable: string): string | undefined {
  const name = readVariable(variable);
  if (name !== undefined && isQuoted(name)) throw new TypeError(`write PALISADE_${variable} without quotes`);
  return name;
}

function hasEndpoints(cluster: StoredCluster, endpoints: string): boolean {
  const saved = parseAddresses(cluster.endpoints);
  return parseAddresses(endpoints).every((address) => findSaved(address, saved));
}

interface ClustersFile {
  readonly file: string;
  readonly clusters: ReadonlyMap<string, StoredCluster>;
  readonly current: string | undefined;
}

/**
 * Reads the file of `palisade login`. A missing or unreadable file counts as empty, because many services run with the
 * home directory of another user.
 */
function readClusters(): ClustersFile {
  const { XDG_CONFIG_HOME = "", HOME = "" } = process.env;
  const folder = path.isAbsolute(XDG_CONFIG_HOME) ? XDG_CONFIG_HOME : path.join(HOME, ".config");
  const file = path.join(folder, "palisade", "clusters.json");
  let text = "{}";
  try {
    if (path.isAbsolute(file)) text = decodeText(readFileSync(file), file);
  } catch (error) {
    const { code = "" } = error as NodeJS.ErrnoException;
    if (!["ENOENT", "ENOTDIR", "EACCES", "EPERM"].includes(code)) throw error;
  }
  try {
    const { current, clusters = {} } = JSON.parse(text) as { current?: unknown; clusters?: object };
    const found = new Map(Object.entries(clusters).map(([name, cluster]) => [name, parseStoredCluster(cluster)]));
    return { file, clusters: found, current: optionalString(current) };
  } catch {
    // Drop the original error, because its message could quote the access token.
    throw new TypeError(`${file} is corrupt: remove it, and run \`palisade login\` again`);
  }
}

function parseStoredCluster(cluster: unknown): StoredCluster {
  const { endpoints, ca, token } = cluster as Record<string, unknown>;
  const isList = Array.isArray(endpoints) && endpoints.every((endpoint) => typeof endpoint === "string");
  if (!isList) throw new TypeError("no endpoints");
  return { endpoints, ca: optionalString(ca), token: optionalString(token) };
}

function optionalString(value: unknown): string | undefined {
  if (value === undefined || value === null || typeof value === "string") return value ?? undefined;
  throw new TypeError("not a text");
}

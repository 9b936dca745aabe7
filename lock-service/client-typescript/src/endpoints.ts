/** Parses endpoints, and chooses their schemes. tests/support/inputs lists the spellings that are accepted. */

import { isIPv4 } from "node:net";

/** An endpoint as the user has written it. */
export interface Address {
  readonly scheme: "http" | "https" | undefined;
  readonly host: string;
  readonly port: number;
  readonly authority: string;
}

/** Where a node serves the HTTP API. */
export interface Endpoint extends Omit<Address, "scheme"> {
  readonly url: string;
  readonly isHttps: boolean;
}

/** What decides the scheme of an address that has none. */
export interface SchemeFacts {
  readonly hasCa: boolean;
  readonly hasCredentials: boolean;
  readonly hasProxy: boolean;
  /** The addresses of the saved login that applies. */
  readonly saved: readonly Address[];
}

/** Parses addresses from a list, or from a text in which commas, semicolons or spaces separate them. */
export function parseAddresses(endpoints: string | readonly string[]): Address[] {
  if (![endpoints].flat().every((each: unknown) => typeof each === "string" || each instanceof URL || !each)) {
    throw new TypeError(
      '`endpoints` must be a string or a list of strings: write new Client("http://HOST:PORT", options)',
    );
  }
  const text = [endpoints].flat().join();
  // Check before splitting, because a password can contain a separator. The error must show no part of it.
  if (/[@?]/.test(text)) {
    throw new TypeError(
      "an endpoint must not have a user, password or query; expected http://HOST:PORT or https://HOST:PORT",
    );
  }
  const found = text.split(/[\s,;"']+/).filter((each) => each !== "");
  if (found.length === 0) throw new TypeError("no nodes: name at least one as http://HOST:PORT");
  return found.map(parseAddress);
}

function parseAddress(text: string): Address {
  const [, written, host, given] =
    /^(?:(https?):\/\/)?(\[[\da-f:.]+\]|[^\s/:?#@[\]]+)(?::(\d+))?\/*$/i.exec(text) ?? [];
  if (host === undefined || Number(given ?? 1) < 1 || Number(given ?? 1) > 65535) {
    throw new TypeError(
      `${JSON.stringify(text)} is not the address of a node; expected http://HOST:PORT or https://HOST:PORT`,
    );
  }
  const scheme = written?.toLowerCase() as Address["scheme"];
  const port = Number(given ?? (scheme === "https" ? 443 : 7101));
  return { scheme, host: host.replace(/^\[|\]$/g, ""), port, authority: `${host}:${port}` };
}

/** Returns the address of a saved login that `address` names. */
export function findSaved({ scheme, authority }: Address, saved: readonly Address[]): Address | undefined {
  return saved.find((each) => each.authority === authority && (!scheme || scheme === (each.scheme ?? "http")));
}

export function toEndpoint(address: Address, facts: SchemeFacts): Endpoint {
  const { host, port, authority } = address;
  const scheme = address.scheme ?? chooseScheme(address, facts);
  return { url: `${scheme}://${authority}`, isHttps: scheme === "https", host, port, authority };
}

/** Credentials leave the machine unencrypted only if the user wrote `http://`. */
function chooseScheme(address: Address, { hasCa, hasCredentials, hasProxy, saved }: SchemeFacts): "http" | "https" {
  const known = hasCa ? "https" : findSaved(address, saved)?.scheme;
  if (known) return known;
  const { host, authority } = address;
  const isLoopback = host.toLowerCase() === "localhost" || host === "::1" || (isIPv4(host) && host.startsWith("127."));
  if (!hasCredentials || (isLoopback && !hasProxy)) return "http";
  throw new TypeError(
    `endpoint \`${authority}\` has no scheme: write https://${authority}, or http://${authority} to send the access ` +
      "token unencrypted",
  );
}

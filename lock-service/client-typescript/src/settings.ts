/** Reads what people configure, in the forms in which they type and save it. tests/inputs lists these forms. */

import { X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";

const DEFAULT_PORTS = { http: 7101, https: 443 };

/** Where a node serves the HTTP API. */
export interface Endpoint {
  readonly url: string;
  readonly isHttps: boolean;
  readonly host: string;
  readonly port: number;
  readonly authority: string;
}

/** Reads a list, or a text that separates them. */
export function parseEndpoints(endpoints: string | readonly string[]): Endpoint[] {
  const text = typeof endpoints === "string" ? endpoints : endpoints.join();
  const found = text.split(/[\s,;"']+/).filter((each) => each !== "");
  if (found.length === 0) throw new TypeError("no nodes: name at least one as http://HOST:PORT");
  return found.map(parseEndpoint);
}

function parseEndpoint(endpoint: string): Endpoint {
  const text = endpoint.includes("://") ? endpoint : `http://${endpoint}`;
  const [, scheme, host, given] = /^(https?):\/\/(\[[\da-f:.]+\]|[^\s/:?#@[\]]+)(?::(\d+))?\/*$/i.exec(text) ?? [];
  if (scheme === undefined || host === undefined || Number(given ?? 1) < 1 || Number(given ?? 1) > 65535) {
    const shown = endpoint.replace(/^(.*:\/\/)?.*@/, "$1...@"); // without a password
    throw new TypeError(
      `${JSON.stringify(shown)} is not the address of a node; expected http://HOST:PORT or https://HOST:PORT`,
    );
  }
  const protocol = scheme.toLowerCase() as "http" | "https";
  const port = Number(given ?? DEFAULT_PORTS[protocol]);
  const authority = `${host}:${port}`;
  const url = `${protocol}://${authority}`;
  return { url, isHttps: protocol === "https", host: host.replace(/^\[|\]$/g, ""), port, authority };
}

/** Variables can have quotes, for example those from `docker --env-file`. */
export function withoutQuotes(text: string): string {
  return text.replace(/^[\s"']+|[\s"']+$/g, "");
}

/** Reads a text file as editors on any system save it: also with a byte-order mark, and in UTF-16. */
export function readText(file: string | URL): string {
  return decodeText(readFileSync(file));
}

function decodeText(content: Buffer): string {
  const encoding = content[0] === 0xff ? "utf-16le" : content[0] === 0xfe ? "utf-16be" : "utf-8";
  return new TextDecoder(encoding).decode(content);
}

/** Reads a file with CAs: PEM, or one certificate in DER. Returns the certificates in PEM. */
export function readCertificates(file: string | URL): string {
  const content = readFileSync(file);
  try {
    const isDer = content[0] === 0x30 && !content.includes("-----BEGIN");
    // Comments can be in any encoding, and the whole file in UTF-16.
    const ascii = content.filter((byte) => byte > 0 && byte < 128).toString();
    return isDer ? new X509Certificate(content).toString() : parseCertificates(ascii);
  } catch {
    throw new TypeError(`${String(file)} has no certificate, or a damaged one; expected PEM`);
  }
}

/** Line ends may be lost, or written as `\n`. */
export function parseCertificates(text: string): string {
  const [, ...rest] = text.split("-----BEGIN CERTIFICATE-----");
  const bodies = rest.map((each) => each.split("-----END CERTIFICATE-----")[0]?.replace(/\s|\\r|\\n/g, "") ?? "");
  const isDamaged = bodies.length === 0 || bodies.some((body) => !/^[A-Za-z\d+/]+=*$/.test(body));
  if (isDamaged) throw new TypeError("no certificate");
  return bodies.map((body) => new X509Certificate(Buffer.from(body, "base64")).toString()).join("");
}

/** The access token. If it is in a file, that is read for each request, because it may be replaced. */
export class Credentials {
  private current: string | undefined;

  constructor(
    token: string | undefined,
    private readonly file: string | URL | undefined,
  ) {
    if (file !== undefined) this.current = checkToken(readTokenFile(file));
    else if (token !== undefined && withoutQuotes(token) !== "") this.current = checkToken(token); // An empty variable means none.
  }

  read(): string | undefined {
    if (this.file !== undefined) {
      try {
        this.current = checkToken(readText(this.file));
      } catch {
        // It is just being replaced.
      }
    }
    return this.current;
  }
}

function readTokenFile(file: string | URL): string {
  try {
    return readText(file);
  } catch (error) {
    // The error must not show the name: it may be the access token.
    const { code = "" } = error as NodeJS.ErrnoException;
    throw new TypeError(
      `cannot read the file with the access token (${code}); \`tokenFile\` and PALISADE_TOKEN_FILE take its name, ` +
        "`token` and PALISADE_TOKEN the access token itself",
    );
  }
}

function checkToken(text: string): string {
  const token = withoutQuotes(text);
  if (!/^(?!bearer )[ -~]+$/i.test(token)) {
    throw new TypeError("this is no access token: it is empty, or has characters that none has");
  }
  return token;
}

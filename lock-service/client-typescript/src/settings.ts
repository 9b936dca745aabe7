/** Parses access tokens and CA files. tests/support/inputs lists the spellings and encodings that are accepted. */

import { isUtf8 } from "node:buffer";
import { createPrivateKey, X509Certificate, type KeyObject } from "node:crypto";
import { readFileSync, statSync } from "node:fs";
import path from "node:path";

import { warn } from "./log.js";

const CERTIFICATE_MARKER = "-----BEGIN CERTIFICATE-----";

/** Whether the text begins or ends with a quote, such as `docker --env-file` leaves in a variable. */
export function isQuoted(text: string): boolean {
  return /^["']|["']$/.test(text);
}

/** Decodes a file in UTF-8, and drops its byte-order mark. `source` names the file in errors. */
export function decodeText(content: Buffer, source: string): string {
  // UTF-16 without a byte-order mark is valid UTF-8, but has zero bytes.
  if (!isUtf8(content) || content.includes(0)) {
    throw new TypeError(`${source} is not UTF-8; it may be UTF-16, with or without a byte-order mark`);
  }
  return new TextDecoder().decode(content);
}

/** Reads a file with CAs in PEM. Returns the certificates in PEM. */
export function readCertificates(file: string | URL): string {
  return parseCertificates(readFileSync(file, "utf8"), String(file));
}

/** The CAs to trust, in PEM, and the file that they come from, if any. */
export class Authorities {
  constructor(
    public pem: string,
    private readonly file?: string | URL,
  ) {}

  static read(file: string | URL): Authorities {
    // The program may change its directory.
    return new Authorities(readCertificates(file), typeof file === "string" ? path.resolve(file) : file);
  }

  /** Reads the file again, unless it is a pipe. If the file is unusable, the previous CAs stay. */
  reload(): void {
    try {
      if (this.file !== undefined && statSync(this.file).isFile()) this.pem = readCertificates(this.file);
    } catch (error) {
      warn(`the CA file cannot be read again: ${(error as Error).message}`);
    }
  }
}

/** Returns the certificates in a text, in PEM. `source` names the text in errors. */
export function parseCertificates(text: string, source: string): string {
  const parts = splitCertificates(text, source);
  try {
    return parts.map((lines) => new X509Certificate(lines.join("\n")).toString()).join("");
  } catch {
    throw new TypeError(`${source} has a PEM certificate that is corrupt or truncated`);
  }
}

/**
 * Splits the lines before each certificate, because OpenSSL silently skips one that it does not recognize.
 * tests/support/inputs/README.md has the rules, which are the same in all languages.
 */
function splitCertificates(text: string, source: string): string[][] {
  if (text.includes("\0")) {
    throw new TypeError(`${source} has a zero byte, as UTF-16 and DER do; save it as PEM in UTF-8`);
  }
  const parts: string[][] = [];
  const withoutMark = text.replace(/^\ufeff/, "");
  for (const [index, lines] of withoutMark.split("\n").entries()) {
    for (const line of lines.split("\r").map((each) => each.trimEnd())) {
      if (line === CERTIFICATE_MARKER) {
        parts.push([line]);
      } else if (resemblesMarker(line)) {
        throw new TypeError(
          `${source} is not valid PEM at line ${String(index + 1)}: ${CERTIFICATE_MARKER} must stand alone on its ` +
            "line, without indentation, quotes or a byte-order mark",
        );
      } else if (line !== "") {
        parts.at(-1)?.push(line);
      }
    }
  }
  if (parts.length === 0) throw new TypeError(`${source} has no PEM certificate`);
  if (text.split(/END CERTIFICATE ?-/).length > text.split("BEGIN CERTIFICATE-").length) {
    throw new TypeError(`${source} has a PEM certificate without an intact BEGIN line`);
  }
  return parts;
}

/** Whether the line is meant to begin a certificate, and not a certificate request or a comment. */
function resemblesMarker(line: string): boolean {
  const isComment = /^\s*(#|;|\/\/)/.test(line);
  // Word processors turn hyphens into dashes.
  return !isComment && line.includes("BEGIN ") && /CERTIFICATE\p{Pd}/u.test(line);
}

/** Reads a client certificate and its key. Returns them in PEM, as options of `node:tls`. */
export function readClientCertificate(
  certificateFile: string | URL | undefined,
  keyFile: string | URL | undefined,
): { cert?: string; key?: string } {
  if (certificateFile === undefined) {
    if (keyFile !== undefined) throw new TypeError("`key` needs a `certificate`");
    return {};
  }
  const content = readSecretFile("certificate", certificateFile);
  const cert = parseCertificates(content, "`certificate`");
  const key = parseKey(keyFile === undefined ? content : readSecretFile("key", keyFile));
  if (!new X509Certificate(cert).checkPrivateKey(key)) throw new TypeError("`key` does not match `certificate`");
  return { cert, key: key.export({ format: "pem", type: "pkcs8" }) };
}

function parseKey(text: string): KeyObject {
  try {
    return createPrivateKey(text);
  } catch {
    throw new TypeError(
      "no private key: `key`, or else `certificate`, must have one as PEM in UTF-8, without a password, indentation " +
        "or quotes",
    );
  }
}

function readSecretFile(option: string, file: string | URL): string {
  try {
    return readFileSync(file, "utf8");
  } catch (error) {
    // The error must not show the file name: the user may have passed the key itself by mistake.
    const { code = "" } = error as NodeJS.ErrnoException;
    throw new TypeError(`cannot read the file that \`${option}\` names (${code})`);
  }
}

/**
 * Provides the access token. If it comes from a file, the client reads the file again, because it may be replaced.
 */
export class Credentials {
  private current: string | undefined;

  constructor(
    token: string | undefined,
    private readonly file: string | URL | undefined,
  ) {
    if (file !== undefined) this.current = checkToken(readTokenFile(file));
    else if (token !== undefined && token.trim() !== "") this.current = checkToken(token); // An empty variable means none.
  }

  read(): string | undefined {
    if (this.file !== undefined) {
      try {
        this.current = checkToken(readTokenFile(this.file));
      } catch {
        // The file is probably being replaced. Use the last valid access token.
      }
    }
    return this.current;
  }
}

function readTokenFile(file: string | URL): string {
  let content: Buffer;
  try {
    content = readFileSync(file);
  } catch (error) {
    // The error must not show the file name: the user may have passed the access token itself by mistake.
    const { code = "" } = error as NodeJS.ErrnoException;
    throw new TypeError(
      `cannot read the file with the access token (${code}); \`tokenFile\` and PALISADE_TOKEN_FILE take its name, ` +
        "`token` and PALISADE_TOKEN the access token itself",
    );
  }
  return decodeText(content, "the file with the access token");
}

function checkToken(text: string): string {
  const token = text.trim();
  if (isQuoted(token)) throw new TypeError("write the access token without quotes");
  if (!/^(?!bearer )[ -~]+$/i.test(token)) {
    throw new TypeError("this is not an access token: it is empty, or has invalid characters");
  }
  return token;
}

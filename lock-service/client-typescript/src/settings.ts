/** Parses access tokens and CA files. tests/support/inputs lists the spellings and encodings that are accepted. */

import { createPrivateKey, X509Certificate, type KeyObject } from "node:crypto";
import { closeSync, openSync, readSync, statSync } from "node:fs";
import path from "node:path";

import { warn } from "./log.js";

const MAX_FILE_BYTES = 16 << 20;

/** Removes quotes and spaces around a value. `docker --env-file`, for example, leaves quotes in variables. */
export function withoutQuotes(text: string): string {
  return text.replace(/^[\s"']+|[\s"']+$/g, "");
}

/** Reads a file. Fails if it is too long or has no end, such as /dev/zero. */
function readFile(file: string | URL): Buffer {
  const descriptor = openSync(file, "r");
  try {
    const parts: Buffer[] = [];
    for (let total = 0; total <= MAX_FILE_BYTES;) {
      const part = Buffer.allocUnsafe(2048);
      const length = readSync(descriptor, part);
      if (length === 0) return Buffer.concat(parts);
      parts.push(part.subarray(0, length));
      total += length;
    }
    throw Object.assign(new RangeError(`${String(file)} is longer than 16 MiB`), { code: "EFBIG" });
  } finally {
    closeSync(descriptor);
  }
}

/** Reads a text file in UTF-8 or UTF-16. A byte-order mark, which some editors write, selects the encoding. */
export function readText(file: string | URL): string {
  const content = readFile(file);
  const encoding = content[0] === 0xff ? "utf-16le" : content[0] === 0xfe ? "utf-16be" : "utf-8";
  return new TextDecoder(encoding).decode(content);
}

/** Reads a file with CAs: PEM, or one certificate in DER. Returns the certificates in PEM. */
export function readCertificates(file: string | URL): string {
  return decodeCertificates(readFile(file), String(file));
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

function decodeCertificates(content: Buffer, name: string): string {
  try {
    const isDer = content[0] === 0x30 && !content.includes("-----BEGIN");
    return isDer ? new X509Certificate(content).toString() : parseCertificates(asciiOf(content));
  } catch {
    throw new TypeError(`${name} has no certificate, or a corrupt one; expected PEM`);
  }
}

/** Keeps only ASCII bytes, because comments can have any encoding, and the whole file can be UTF-16. */
function asciiOf(content: Buffer): string {
  return content.filter((byte) => byte > 0 && byte < 128).toString();
}

export function parseCertificates(text: string): string {
  return decodePem(text, "CERTIFICATE")
    .map((der) => new X509Certificate(der).toString())
    .join("");
}

/** Returns the blocks with this label, even if their line breaks are missing or written as `\n`. Throws if none. */
function decodePem(text: string, label: string): Buffer[] {
  const lines = text
    .replaceAll("\\r", "")
    .replaceAll("\\n", "\n")
    .trim()
    .split(/[\r\n]/);
  // Skip blocks that are commented out. If all line breaks were lost, a comment does not reach to the end.
  const kept = lines.filter((line) => lines.length === 1 || !/^\s*(#|;|\/\/).*-----BEGIN/.test(line));
  const [, ...rest] = kept.join("\n").split(`-----BEGIN ${label}-----`);
  const bodies = rest.map((each) => each.split(`-----END ${label}-----`)[0]?.replace(/\s/g, "") ?? "");
  const isDamaged = bodies.length === 0 || bodies.some((body) => !/^[A-Za-z\d+/]+=*$/.test(body));
  if (isDamaged) throw new TypeError(`no ${label.toLowerCase()}`);
  return bodies.map((body) => Buffer.from(body, "base64"));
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
  const cert = decodeCertificates(content, "`certificate`");
  const key = parseKey(asciiOf(keyFile === undefined ? content : readSecretFile("key", keyFile)));
  if (!new X509Certificate(cert).checkPrivateKey(key)) throw new TypeError("`key` does not match `certificate`");
  return { cert, key: key.export({ format: "pem", type: "pkcs8" }) };
}

function parseKey(text: string): KeyObject {
  const [, algorithm = ""] = /-----BEGIN (EC |RSA )?PRIVATE KEY-----/.exec(text) ?? [];
  const type = algorithm === "" ? "pkcs8" : algorithm === "EC " ? "sec1" : "pkcs1";
  try {
    const [key = ""] = decodePem(text, `${algorithm}PRIVATE KEY`);
    return createPrivateKey({ key, format: "der", type });
  } catch {
    throw new TypeError("no private key: `key`, or else `certificate`, must have one in PEM, without a password");
  }
}

function readSecretFile(option: string, file: string | URL): Buffer {
  try {
    return readFile(file);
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
    else if (token !== undefined && withoutQuotes(token) !== "") this.current = checkToken(token); // An empty variable means none.
  }

  read(): string | undefined {
    if (this.file !== undefined) {
      try {
        this.current = checkToken(readText(this.file));
      } catch {
        // The file is probably being replaced. Use the last valid access token.
      }
    }
    return this.current;
  }
}

function readTokenFile(file: string | URL): string {
  try {
    return readText(file);
  } catch (error) {
    // The error must not show the file name: the user may have passed the access token itself by mistake.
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
    throw new TypeError("this is not an access token: it is empty, or has invalid characters");
  }
  return token;
}

// Verifies an OpenSSH host certificate (PROTOCOL.certkeys) under a rule's CAs, and its key's
// signature (PROTOCOL.sshsig). The encodings are those of RFC 4251 5, RFC 5656, RFC 8332 and RFC 8709.

import { createHash, createPublicKey, verify } from "node:crypto";
import type { Evidence } from "#agent/api/messages/attestation.ts";
import { BINDING_PREFIX } from "#agent/api/session/attestation.ts";
import { ok, type Result } from "#agent/base/result.ts";
import {
  type Attested,
  attested,
  type EvidenceFailure,
  type Expectation,
  hashedId,
  invalid,
} from "./attested.ts";

const CERTIFICATE_SUFFIX = "-cert-v01@openssh.com";
const HOST_CERTIFICATE = 2;
const MAGIC = Buffer.from("SSHSIG");
const RSA_BYTES = { min: 256, max: 1_024 };
const CURVES = new Map([
  ["ecdsa-sha2-nistp256", { crv: "P-256", hash: "sha256", bytes: 32 }],
  ["ecdsa-sha2-nistp384", { crv: "P-384", hash: "sha384", bytes: 48 }],
  ["ecdsa-sha2-nistp521", { crv: "P-521", hash: "sha512", bytes: 66 }],
]);
/** `ssh-rsa` is absent, because it uses SHA-1. */
const RSA_HASHES = new Map([
  ["rsa-sha2-256", "sha256"],
  ["rsa-sha2-512", "sha512"],
]);

/** Every method throws at the end of the input. */
class WireReader {
  offset = 0;
  readonly #bytes: Buffer;

  constructor(bytes: Buffer) {
    this.#bytes = bytes;
  }
  get isAtEnd(): boolean {
    return this.offset === this.#bytes.length;
  }
  take(length: number): Buffer {
    if (length > this.#bytes.length - this.offset) throw new Error("it is truncated");
    this.offset += length;
    return this.#bytes.subarray(this.offset - length, this.offset);
  }
  uint32 = (): number => this.take(4).readUInt32BE();
  uint64 = (): bigint => this.take(8).readBigUInt64BE();
  string = (): Buffer => this.take(this.uint32());
  text = (): string => this.string().toString();
  /** Without the zero byte that keeps it positive. */
  mpint(): Buffer {
    const bytes = this.string();
    return bytes[0] === 0 ? bytes.subarray(1) : bytes;
  }
}

interface SshKey {
  readonly type: string;
  readonly jwk: Readonly<Record<string, string>>;
}

/** The public keys of CAs, by their encoding in base64. */
export type SshAuthorities = ReadonlyMap<string, SshKey>;

/** One key on each line, as in a `.pub` file. Throws if a line has none. */
export function readSshAuthorities(text: string): SshAuthorities {
  const lines = text.split("\n").filter((line) => !/^\s*(?:#|$)/.test(line));
  if (lines.length === 0) throw new Error("it has no public key");
  return new Map(
    lines.map((line) => {
      const [, base64] = /^\s*(?:ssh|ecdsa)-\S+\s+(AAAA\S+)/.exec(line) ?? [];
      if (base64 === undefined) throw new Error("it has a line that is no public key of OpenSSH");
      const reader = new WireReader(Buffer.from(base64, "base64"));
      return [base64, readKey(reader.text(), reader)];
    }),
  );
}

/** Throws if the certificate or the signature is malformed. */
export function verifySsh(
  evidence: Extract<Evidence, { method: "ssh" }>,
  authorities: SshAuthorities,
  { binding, nowMs }: Expectation,
): Result<Attested, EvidenceFailure> {
  const bytes = Buffer.from(evidence.certificate, "base64");
  const reader = new WireReader(bytes);
  const type = reader.text();
  if (!type.endsWith(CERTIFICATE_SUFFIX)) return invalid("it is no SSH certificate");
  reader.string(); // nonce
  const key = readKey(type.slice(0, -CERTIFICATE_SUFFIX.length), reader);
  const [serial, role, id] = [reader.uint64(), reader.uint32(), reader.text()];
  const principals = new WireReader(reader.string());
  const [fromSeconds, untilSeconds] = [reader.uint64(), reader.uint64()];
  const [criticalOptions] = [reader.string(), reader.string(), reader.string()];
  const ca = authorities.get(reader.string().toString("base64"));
  const signed = bytes.subarray(0, reader.offset);
  if (ca === undefined || !isSignedBy(ca, signed, reader.string()) || !reader.isAtEnd)
    return invalid("no rule's CA has signed the certificate");
  if (role !== HOST_CERTIFICATE) return invalid("it is a user's certificate, not a host's");
  const seconds = Math.floor(nowMs / 1_000);
  if (seconds < fromSeconds || seconds >= untilSeconds)
    return invalid("the certificate has expired, or is not valid yet");
  if (criticalOptions.length > 0) return invalid("the certificate has critical options");
  const name: string[] = [];
  while (!principals.isAtEnd) name.push(principals.text());
  if (name.length === 0) return invalid("the certificate has no principal");
  if (!hasSigned(key, binding, Buffer.from(evidence.signature, "base64")))
    return invalid("the certificate's key has not signed this challenge");
  const machine = hashedId("ssh", Object.values(key.jwk).join());
  return ok(attested(machine, { name, id: [id], serial: [`${serial}`] }));
}

function readKey(type: string, reader: WireReader): SshKey {
  const text = (bytes: Buffer): string => bytes.toString("base64url");
  if (type === "ssh-ed25519")
    return { type, jwk: { kty: "OKP", crv: "Ed25519", x: text(reader.string()) } };
  if (type === "ssh-rsa") {
    const [e, n] = [reader.mpint(), reader.mpint()];
    if (n.length < RSA_BYTES.min || n.length > RSA_BYTES.max)
      throw new Error("an RSA key must have 2048 to 8192 bits");
    return { type, jwk: { kty: "RSA", e: text(e), n: text(n) } };
  }
  const curve = CURVES.get(type);
  if (curve === undefined) throw new Error("a key must be of Ed25519, ECDSA or RSA");
  reader.string(); // the curve's name again
  const point = reader.string().subarray(1);
  const [x, y] = [point.subarray(0, curve.bytes), point.subarray(curve.bytes)];
  return { type, jwk: { kty: "EC", crv: curve.crv, x: text(x), y: text(y) } };
}

function isSignedBy({ type, jwk }: SshKey, data: Buffer, encoded: Buffer): boolean {
  const key = createPublicKey({ key: jwk, format: "jwk" });
  const reader = new WireReader(encoded);
  const [algorithm, signature] = [reader.text(), reader.string()];
  if (type === "ssh-rsa") {
    const hash = RSA_HASHES.get(algorithm);
    return hash !== undefined && verify(hash, data, key, signature);
  }
  if (algorithm !== type) return false;
  const curve = CURVES.get(type);
  if (curve === undefined) return verify(null, data, key, signature);
  const numbers = new WireReader(signature);
  const padded = [numbers.mpint(), numbers.mpint()].map((one) =>
    Buffer.concat([Buffer.alloc(Math.max(0, curve.bytes - one.length)), one]),
  );
  return verify(curve.hash, data, { key, dsaEncoding: "ieee-p1363" }, Buffer.concat(padded));
}

/** Rebuilds the signed data with our own namespace, and ignores the key that the signature names. */
function hasSigned(key: SshKey, message: string, sshsig: Buffer): boolean {
  const reader = new WireReader(sshsig);
  if (!reader.take(MAGIC.length).equals(MAGIC) || reader.uint32() !== 1) return false;
  const [, , , hash] = [reader.string(), reader.string(), reader.string(), reader.text()];
  if (hash !== "sha256" && hash !== "sha512") return false;
  const fields = [BINDING_PREFIX, "", hash].map((text) => Buffer.from(text));
  const strings = [...fields, createHash(hash).update(message).digest()].flatMap((field) => [
    Buffer.of(0, 0, 0, field.length),
    field,
  ]);
  return isSignedBy(key, Buffer.concat([MAGIC, ...strings]), reader.string());
}

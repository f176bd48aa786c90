// Simulates a compromised host: over its own mTLS, it requests a certificate for an identity that
// it was not granted, and prints the response. It runs as the agent's user with the agent's state,
// as an intruder could.
import { createSign, generateKeyPairSync } from "node:crypto";
import { readFileSync } from "node:fs";
import { request } from "node:https";
import { join } from "node:path";
import type { CertificateRequest } from "#agent/api/messages/host-requests.ts";
import { SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";
import type { ApiError } from "#agent/api/session/session.ts";

export interface ClaimJob {
  readonly stateDir: string;
  readonly identity: string;
}
export interface ClaimResult {
  readonly status: number;
  /** The error code, or empty if the certificate was issued. */
  readonly code: string;
}

interface HostFile {
  readonly host: string;
  readonly trustDomain: string;
  readonly servers: readonly string[];
}
interface IdentityFile {
  readonly certificates: readonly string[];
  readonly keyPem: string;
}

export async function serveClaim({ stateDir, identity }: ClaimJob): Promise<void> {
  const read = (name: string): unknown => JSON.parse(readFileSync(join(stateDir, name), "utf8"));
  const host = read("host.json") as HostFile;
  const { roots } = read("trust.json") as { readonly roots: readonly string[] };
  const own = `identities/${SYSTEM_NAMESPACE}@host.${host.host}.json`; // as the agent names it
  const { certificates, keyPem } = read(own) as IdentityFile;
  const body: CertificateRequest = { csrs: [csrFor(identity)] };
  const result = await post(new URL("/v1/certificates", host.servers[0]), JSON.stringify(body), {
    ca: [...roots],
    cert: certificates.join(""),
    key: keyPem,
  });
  console.log(JSON.stringify(result));
}

/** Builds a PKCS#10 request (RFC 2986) with a new key and a SPIFFE ID as its only name. */
function csrFor(identity: string): string {
  const { publicKey, privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
  const uri = der(0x86, Buffer.from(identity)); // GeneralName, [6]
  const extension = der(SEQUENCE, OID_SUBJECT_ALT_NAME, der(0x04, der(SEQUENCE, uri)));
  const request = der(SEQUENCE, OID_EXTENSION_REQUEST, der(SET, der(SEQUENCE, extension)));
  const info = der(
    SEQUENCE,
    der(0x02, Buffer.from([0])), // version 1
    der(SEQUENCE), // no subject
    publicKey.export({ type: "spki", format: "der" }),
    der(0xa0, request),
  );
  const signature = createSign("sha256").update(info).sign(privateKey);
  const bits = der(0x03, Buffer.concat([Buffer.from([0]), signature]));
  const whole = der(SEQUENCE, info, der(SEQUENCE, OID_ECDSA_WITH_SHA256), bits);
  const lines = whole.toString("base64").match(/.{1,64}/g) ?? [];
  return `-----BEGIN CERTIFICATE REQUEST-----\n${lines.join("\n")}\n-----END CERTIFICATE REQUEST-----\n`;
}

const SEQUENCE = 0x30;
const SET = 0x31;
const OID_SUBJECT_ALT_NAME = Buffer.from("0603551d11", "hex");
const OID_EXTENSION_REQUEST = Buffer.from("06092a864886f70d01090e", "hex");
const OID_ECDSA_WITH_SHA256 = Buffer.from("06082a8648ce3d040302", "hex");

/** One DER value (X.690); lengths up to 65,535. */
function der(tag: number, ...parts: readonly Buffer[]): Buffer {
  const body = Buffer.concat(parts);
  const { length } = body;
  const head =
    length < 128
      ? [tag, length]
      : length < 256
        ? [tag, 0x81, length]
        : [tag, 0x82, length >> 8, length & 255];
  return Buffer.concat([Buffer.from(head), body]);
}

function post(
  url: URL,
  text: string,
  tls: { readonly ca: string[]; readonly cert: string; readonly key: string },
): Promise<ClaimResult> {
  return new Promise((resolve, reject) => {
    const sent = request(
      url,
      {
        ...tls,
        method: "POST",
        agent: false,
        minVersion: "TLSv1.3",
        // The server has a SPIFFE ID instead of a host name. The chain is still verified.
        checkServerIdentity: () => undefined,
        headers: { "content-type": "application/json", "content-length": Buffer.byteLength(text) },
      },
      (response) => {
        let body = "";
        response.setEncoding("utf8");
        response.on("data", (part: string) => {
          body += part;
        });
        response.on("end", () => {
          const { error } = JSON.parse(body) as Partial<ApiError>;
          resolve({ status: response.statusCode ?? 0, code: error?.code ?? "" });
        });
        response.on("error", reject);
      },
    );
    sent.on("error", reject);
    sent.end(text);
  });
}

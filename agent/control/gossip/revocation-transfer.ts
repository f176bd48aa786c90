// Transfers revocations and gossip keys between two hosts, one page per request (ADR 124).
//
// The client signs its request with its host certificate, and the response is encrypted for a key in
// that request. A revoked host therefore gets nothing, whichever gossip keys it has. The responder
// needs no trust, because a server has signed everything that it sends.
import { createECDH, createHash } from "node:crypto";
import nacl from "tweetnacl";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import { areKeysNewer, keysStatement } from "#agent/api/session/gossip.ts";
import { areLines, isSummary, LINES_PER_MESSAGE_MAX } from "#agent/api/session/revocations.ts";
import type { Clock } from "#agent/base/clock.ts";
import { isCount } from "#agent/base/format/json-values.ts";
import type { OwnCertificate } from "#agent/control/client/server-tls.ts";
import type { HostRevocations } from "#agent/control/state/host-revocations.ts";
import { isSignedBy, openSigningKey, signText } from "#agent/pki/signature.ts";
import { isStatementSigned } from "#agent/pki/signed-statement.ts";
import type { TrustRoots } from "#agent/pki/trust-bundle.ts";
import { verifyChain } from "#agent/pki/verify-chain.ts";
import { areKeys, isKeysProof } from "./gossip-view.ts";
import type { PoolList } from "./member-list.ts";

export interface TransferDeps {
  readonly revocations: HostRevocations;
  readonly list: PoolList;
  /** Undefined while the agent starts. */
  control():
    | {
        readonly trust: TrustRoots;
        readonly identities: { readonly own: OwnCertificate | undefined };
        readonly session: { readonly status: { readonly state: string } };
      }
    | undefined;
  readonly clock: Clock;
}

/** The next transfer continues a longer list. */
const PAGES_MAX = 40;
const PAGE_BYTES_MAX = 524_288;
/** An uncompressed P-256 point. */
const KEY_BYTES = 65;
/** Each response has its own key pair, so the nonce can be constant. */
const NONCE = new Uint8Array(nacl.secretbox.nonceLength);

/** Native ECDH, because tweetnacl's key agreement is slow before the JIT has compiled it. */
function newKeyPair() {
  const ecdh = createECDH("prime256v1");
  const sharedKey = (theirs: Uint8Array): Uint8Array =>
    createHash("sha256").update(ecdh.computeSecret(theirs)).digest();
  return { publicKey: ecdh.generateKeys(), sharedKey };
}

const statementFor = (query: string): string => `revocation-transfer ${query}`;
const fieldsOf = (bytes: Uint8Array): Record<string, unknown> =>
  JSON.parse(Buffer.from(bytes).toString());

/** Merges a peer's entries and keys. Rejects if the peer fails, or sends anything invalid. */
export async function pullFrom(
  request: (bytes: Uint8Array) => Promise<Uint8Array | undefined>,
  deps: TransferDeps,
): Promise<void> {
  const { keyPem = "", certificates } = deps.control()?.identities.own ?? {};
  const pair = newKeyPair();
  const publicKey = Buffer.from(pair.publicKey).toString("base64");
  const { summary, expiredHour } = deps.revocations.list;
  const key = await openSigningKey(keyPem);
  for (let page = 0, after = 0; page < PAGES_MAX; page++) {
    const query = JSON.stringify({ publicKey, summary, expiredHour, after });
    const signature = await signText(key, statementFor(query));
    const sealed = await request(Buffer.from(JSON.stringify({ certificates, query, signature })));
    if (sealed === undefined || sealed.length > PAGE_BYTES_MAX) throw new Error("no response");
    const shared = pair.sharedKey(sealed.subarray(0, KEY_BYTES));
    const opened = nacl.secretbox.open(sealed.subarray(KEY_BYTES), NONCE, shared);
    const { lines, next, keys, proof } =
      opened === null ? ({} as Record<string, unknown>) : fieldsOf(opened);
    if (!areLines(lines) || !deps.revocations.merge(lines)) throw new Error("forged response");
    if (!isCount(next)) return useKeys(keys, proof, deps);
    after = next;
  }
  throw new Error("too many pages");
}

function useKeys(keys: unknown, proof: unknown, { list, revocations }: TransferDeps): void {
  const [{ pool, tags }, { signer }] = [list, revocations.list];
  if (pool?.proof === undefined || !areKeys(keys) || !isKeysProof(proof)) return;
  const { epoch, generation, signature } = proof;
  if (
    areKeysNewer(proof, pool.proof) &&
    isStatementSigned(signer, keysStatement(keys, proof), signature)
  )
    list.set({ ...pool, keys, proof: { epoch, generation, signer, signature } }, tags);
}

/** Returns the response. Rejects unless the request has a valid, unrevoked certificate of `host`. */
export async function respondTo(
  host: string,
  request: Uint8Array,
  deps: TransferDeps,
): Promise<Uint8Array> {
  const { revocations, list, clock } = deps;
  const { certificates, query, signature } = fieldsOf(request);
  const trust = deps.control()?.trust;
  if (!trust || !Array.isArray(certificates) || typeof query !== "string")
    throw new Error("malformed request");
  const identity = await verifyChain(certificates, trust, clock.wallMs(), "client");
  if (
    !identity.ok ||
    identity.value !== hostIdentity(trust.trustDomain, host) ||
    !(await isSignedBy(certificates[0], statementFor(query), String(signature))) ||
    revocations.isRevoked({ certificates })
  )
    throw new Error("the certificate is rejected");
  const { publicKey, summary, expiredHour, after } = JSON.parse(query) as Record<string, unknown>;
  if (!isSummary(summary) || !isCount(after) || !isCount(expiredHour))
    throw new Error("malformed request");
  const due = revocations.list
    .after(after, summary)
    .filter((entry) => entry.expiresHour > expiredHour);
  const page = due.slice(0, LINES_PER_MESSAGE_MAX);
  // The keys come last, so that the client has every revocation before it can pass them on.
  const { keys, proof } = list.pool ?? {};
  const rest = page.length < due.length ? { next: page.at(-1)?.sequence } : { keys, proof };
  const body = Buffer.from(JSON.stringify({ lines: page.map(({ line }) => line), ...rest }));
  const pair = newKeyPair();
  const box = nacl.secretbox(body, NONCE, pair.sharedKey(Buffer.from(String(publicKey), "base64")));
  return Buffer.concat([pair.publicKey, box]);
}

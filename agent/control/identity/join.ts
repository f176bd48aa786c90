// Implements `meshctl join`. Trust starts with the token, which pins the trust anchor by its SHA-256:
//
//   1. Fetch the server's certificate chain, without sending anything.
//   2. Accept its root only if it matches the pin, or has replaced the pinned root.
//   3. Reconnect with full verification under that root, and only then send the secret.

import { rm } from "node:fs/promises";
import { hostname } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import type { ConnectionOptions } from "node:tls";
import type { JoinRequest } from "#agent/api/messages/host-requests.ts";
import { hostIdentity, parseSpiffeId } from "#agent/api/schema/spiffe.ts";
import { isNamePattern, matchesPattern, parseJoinToken } from "#agent/api/session/join-token.ts";
import type { JoinResponse, JoinToken } from "#agent/api/session/session.ts";
import { Backoff } from "#agent/base/backoff.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { isTexts } from "#agent/base/format/json-values.ts";
import type { Log } from "#agent/base/log.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { postJson, type RequestFailure } from "#agent/control/client/server-client.ts";
import { serverTls } from "#agent/control/client/server-tls.ts";
import {
  type HostState,
  readHostState,
  writeHostState,
  writeTrust,
} from "#agent/control/state/host-state.ts";
import { createParent, removeDurably, writeDurably } from "#agent/io/atomic-file.ts";
import { claimedAnchors, sha256OfAnchor } from "#agent/io/trust-anchor.ts";
import { isBun } from "#agent/os/sys/runtime.ts";
import { readPeerChain, uriIn } from "#agent/pki/pem.ts";
import { fetchSuccessor } from "#agent/pki/root-succession.ts";
import { PkiCertificateMaker } from "./csr.ts";
import { namesFor } from "./group-names.ts";
import { JOIN_KEY_FILE, writeIdentity } from "./identity-files.ts";
import { attemptedName, attemptOf, forgetAttempt } from "./join-attempt.ts";

export interface JoinRefusal {
  readonly code:
    | "bad_token"
    | "cannot_write"
    | "wrong_clock"
    | "token_expired"
    | "wrong_ca"
    | "unsupported_ca"
    | "not_a_config_server"
    | "unreachable"
    | "refused"
    | "not_attested"
    | "bad_name"
    | "name_taken"
    | "group_full"
    | "bad_response"
    | "joined_under_other_name";
  readonly message: string;
  /** The remedy for the user. */
  readonly hint: string;
  /** Minimum delay before a retry. Present if the server is reachable but busy. */
  readonly retryAfterMs?: number;
}

export interface JoinDeps {
  wallMs(): number;
  readonly log: Log;
}

/** With a group token the host proposes its name. */
export interface NameChoice {
  /** Use exactly this name. */
  readonly name?: string | undefined;
  /**
   * This machine's previous name, reused if it matches the token and is free. Default: the name in
   * the state directory.
   */
  readonly previous?: string | undefined;
}

const NEW_TOKEN = "ask an operator for a new token: meshctl host token create --host HOST";
const TOKEN_WORDS = {
  pin: "the token",
  place: "the token",
  it: "It",
  newPin: "a new token",
  hint: NEW_TOKEN,
};
const RULE_WORDS = {
  pin: "--ca-sha256",
  place: "--server",
  it: "The evidence",
  newPin: "the new hash",
  hint: "ask an admin for the new hash",
};
const PEEK_TIMEOUT_MS = 5_000;
/** An autoscaler starts hundreds of hosts at once, so a busy server is retried. */
const BUSY_TRIES = 6;
const BUSY_BACKOFF = { baseMs: 1_000, maxMs: 16_000 };
const BUSY_WAIT_MAX_MS = 60_000;
const CHAIN_CERTIFICATES_MAX = 10;
/** Size of the write test: about the size of the host's identity file. */
const WRITE_TEST_BYTES = 8_192;

/** Tries the token's servers in order. On success, all state is on disk and the agent can start. */
export async function joinHost(
  tokenText: string,
  stateDir: string,
  deps: JoinDeps,
  choice: NameChoice = {},
): Promise<Result<HostState, JoinRefusal>> {
  const token = parseJoinToken(tokenText);
  if (!token.ok) return err({ code: "bad_token", message: token.error, hint: NEW_TOKEN });
  const { host: allowed } = token.value;
  const isGroup = isNamePattern(allowed);
  const { name } = choice;
  if (name !== undefined && !(isGroup ? matchesPattern(allowed, name) : name === allowed)) {
    const message = `the token is for ${allowed}, and ${JSON.stringify(name)} does not match that`;
    return err({ code: "bad_name", message, hint: "choose another --name, or leave it out" });
  }
  const nowMs = deps.wallMs();
  if (nowMs > token.value.expiresAtMs) {
    const expired = new Date(token.value.expiresAtMs).toISOString();
    return err({
      code: "token_expired",
      message: `the token expired at ${expired}, and it is ${new Date(nowMs).toISOString()} by this host's clock`,
      hint: `if this host's clock is wrong, set it; otherwise ${NEW_TOKEN}`,
    });
  }
  // The token is single-use, so check first that the disk can store the host's keys.
  const written = await tryWriting(stateDir);
  if (!written.ok) return written;
  const before = await readHostState(stateDir).catch(() => undefined); // a corrupt file is overwritten
  if (isGroup) return joinGroup(token.value, stateDir, deps, { previous: before?.host, ...choice });
  if (before !== undefined && before.host !== token.value.host) {
    const message = `this host joined as ${before.host}; the token is for ${token.value.host}`;
    const hint = `use a token for ${before.host}, or remove ${stateDir} first`;
    return err({ code: "joined_under_other_name", message, hint });
  }
  return joinWithToken(token.value, stateDir, deps);
}

/** Tries the candidate names in order until one is free. */
async function joinGroup(
  token: JoinToken,
  stateDir: string,
  deps: JoinDeps,
  { name, previous }: NameChoice,
): Promise<Result<HostState, JoinRefusal>> {
  const known = [await attemptedName(stateDir, token.secret), previous];
  const [first = "", ...others] =
    name === undefined
      ? namesFor(token.host, known, hostname(), () => crypto.randomUUID().slice(0, 6))
      : [name];
  let joined = await joinWithToken({ ...token, host: first }, stateDir, deps);
  for (const host of others) {
    if (joined.ok || joined.error.code !== "name_taken") break;
    joined = await joinWithToken({ ...token, host }, stateDir, deps);
  }
  return joined;
}

/** `hasToken` is false for a join by a rule, here and below. It only chooses the messages. */
export async function tryWriting(
  stateDir: string,
  hasToken = true,
): Promise<Result<void, JoinRefusal>> {
  try {
    createParent(stateDir);
    for (const directory of [stateDir, join(stateDir, "identities")]) {
      const path = join(directory, "write-test");
      await writeDurably(path, " ".repeat(WRITE_TEST_BYTES));
      await removeDurably(path);
    }
    return ok(undefined);
  } catch (cause) {
    const { code = "", message } = cause as NodeJS.ErrnoException;
    const isForRoot = code === "EACCES" || code === "EPERM";
    return err({
      code: "cannot_write",
      message: `cannot store this host's keys in ${stateDir}: ${message}${unused(hasToken)}`,
      hint: isForRoot
        ? `join as root: sudo meshctl join ${hasToken ? "-" : "..."}; or choose another --state-dir`
        : `free some space, or choose another --state-dir; then ${again(hasToken)}`,
    });
  }
}

const unused = (hasToken: boolean): string => (hasToken ? ". The token was not used" : "");
const again = (hasToken: boolean): string => (hasToken ? "join with the same token" : "join again");

const joinWithToken = (token: JoinToken, stateDir: string, deps: JoinDeps) =>
  joinByAny(token.servers, (server) => joinBy(server, token, stateDir, deps), deps);

type JoinAt = (server: string) => Promise<Result<HostState, JoinRefusal>>;

/** Tries the servers in order, and again while they are busy. */
export async function joinByAny(
  servers: readonly string[],
  joinAt: JoinAt,
  deps: JoinDeps,
  hasToken = true,
): Promise<Result<HostState, JoinRefusal>> {
  const [seed = 0] = crypto.getRandomValues(new Int32Array(1));
  const backoff = new Backoff(BUSY_BACKOFF, new SeededRandom(seed));
  for (let tries = 1; ; tries++) {
    const joined = await joinByEach(servers, joinAt, hasToken);
    if (joined.ok || tries === BUSY_TRIES) return joined;
    const { retryAfterMs = Number.POSITIVE_INFINITY, message: reason } = joined.error;
    if (retryAfterMs > BUSY_WAIT_MAX_MS) return joined;
    const afterMs = Math.round(retryAfterMs + backoff.nextMs());
    deps.log.warn("the config server is busy; trying again", { reason, afterMs });
    await sleep(afterMs);
  }
}

async function joinByEach(
  servers: readonly string[],
  joinAt: JoinAt,
  hasToken: boolean,
): Promise<Result<HostState, JoinRefusal>> {
  const reasons: string[] = [];
  const waits: number[] = [];
  for (const server of servers) {
    const joined = await joinAt(server);
    if (joined.ok || joined.error.code !== "unreachable") return joined;
    reasons.push(`${server}: ${joined.error.message}`);
    if (joined.error.retryAfterMs !== undefined) waits.push(joined.error.retryAfterMs);
  }
  return err({
    code: "unreachable",
    message: `cannot ${hasToken ? "reach any config server in the token" : "join at any config server"} (${reasons.join("; ")})`,
    hint: `check that the server runs and that this host may reach it; then join again${hasToken ? " with the same token" : ""}`,
    ...(waits.length === 0 ? {} : { retryAfterMs: Math.min(...waits) }),
  });
}

async function joinBy(
  server: string,
  token: JoinToken,
  stateDir: string,
  deps: JoinDeps,
): Promise<Result<HostState, JoinRefusal>> {
  const anchor = await trustServer(server, token.caSha256, deps);
  if (!anchor.ok) return anchor;
  const { trustDomain, root } = anchor.value;
  const maker = new PkiCertificateMaker({ trustDomain }, deps);
  const identity = hostIdentity(trustDomain, token.host);
  const { secret } = token;
  const { csrPem, keyPem } = await attemptOf(stateDir, { secret, identity }, () =>
    maker.createCsr(identity),
  );
  const wallMs = deps.wallMs();
  const request: JoinRequest = { secret, host: token.host, csr: csrPem, wallMs };
  const tls = serverTls({ trustDomain, roots: [root] }, undefined);
  const result = await postJson(new URL("/v1/join", server), request, tls);
  if (!result.ok) return err(refusalOf(result.error));
  const { host, servers } = token;
  return storeJoin(result.value, { ...anchor.value, host, keyPem, servers }, stateDir, deps);
}

export interface Anchor {
  readonly trustDomain: string;
  readonly root: string;
}

/** Steps 1 and 2 above. */
export async function trustServer(
  server: string,
  caSha256: string,
  deps: JoinDeps,
  hasToken = true,
): Promise<Result<Anchor, JoinRefusal>> {
  const peer = await peek(new URL(server));
  if (!peer.ok) return peer;
  const anchor = await findAnchor(peer.value, { caSha256, hasToken }, server, deps.wallMs());
  if (!anchor.ok) return anchor;
  const wrong =
    checkClock(peer.value, server, deps.wallMs(), hasToken) ??
    (await checkRuntime(peer.value, hasToken));
  return wrong === undefined ? anchor : err(wrong);
}

/** Verifies the server's response, and writes the host's state. */
export async function storeJoin(
  body: unknown,
  request: Anchor & Pick<HostState, "host" | "servers"> & { readonly keyPem: string },
  stateDir: string,
  deps: JoinDeps,
): Promise<Result<HostState, JoinRefusal>> {
  const { trustDomain, root, host, keyPem, servers } = request;
  const maker = new PkiCertificateMaker({ trustDomain }, deps);
  const identity = hostIdentity(trustDomain, host);
  const response = readResponse(body);
  const roots = response?.trustBundle ?? [];
  const hasPinned = roots.some((pem) => sha256OfAnchor(pem) === sha256OfAnchor(root));
  const checked = await maker.check({ identity, keyPem }, response?.certificates ?? [], roots);
  if (response === undefined || !checked.ok || response.host !== host || !hasPinned) {
    const why = checked.ok ? "unknown format" : checked.error;
    const message = `invalid response from the config server: ${why}`;
    return err({ code: "bad_response", message, hint: NEW_TOKEN });
  }
  const { certificates } = response;
  const issuedAtMs = deps.wallMs();
  await writeTrust(stateDir, { trustDomain, roots });
  // A host that rejoins may have a different CA or grant, so its old certificates are discarded.
  await rm(join(stateDir, "identities"), { recursive: true, force: true });
  await writeIdentity(stateDir, { identity, certificates, keyPem, issuedAtMs, ...checked.value });
  await writeDurably(join(stateDir, JOIN_KEY_FILE), keyPem);
  const state = { host, trustDomain, servers, joinedAtMs: issuedAtMs };
  await writeHostState(stateDir, state); // last, because this file marks the host as joined
  await forgetAttempt(stateDir);
  return ok(state);
}

interface PeerChain {
  /** PEM, leaf first, as far as the server sent it. */
  readonly chain: readonly string[];
  readonly identity: string | undefined;
  /** The leaf's validity period. */
  readonly validMs: readonly [from: number, to: number];
}

/**
 * Fetches the server's certificate chain. Deliberately unverified: nothing is sent on this
 * connection, and nothing from it is trusted.
 */
async function peek(url: URL): Promise<Result<PeerChain, JoinRefusal>> {
  const { connect } = await import("node:tls");
  const host = url.hostname.replace(/^\[|\]$/g, "");
  const options: ConnectionOptions = {
    host,
    port: Number(url.port || 443),
    minVersion: "TLSv1.3",
    rejectUnauthorized: false,
  };
  return new Promise((resolve) => {
    const socket = connect(options, () => {
      const leaf = socket.getPeerCertificate(true);
      const validMs = [Date.parse(leaf.valid_from), Date.parse(leaf.valid_to)] as const;
      const chain = readPeerChain(socket, CHAIN_CERTIFICATES_MAX);
      finish(ok({ chain, identity: uriIn(leaf.subjectaltname ?? ""), validMs }));
    });
    let isConnected = false;
    // A server that accepts a connection and then stalls or resets it is overloaded, or is
    // throttling this address.
    const fail = (message: string): void => finish(err(unreachable(message, isConnected)));
    const deadline = setTimeout(
      () => fail(`no response within ${PEEK_TIMEOUT_MS} ms`),
      PEEK_TIMEOUT_MS,
    );
    const finish = (result: Result<PeerChain, JoinRefusal>): void => {
      clearTimeout(deadline);
      socket.destroy();
      resolve(result);
    };
    socket.on("connect", () => {
      isConnected = true;
    });
    socket.on("error", ({ message, code }: NodeJS.ErrnoException) =>
      finish(err(unreachable(message || code || "failed", code === "ECONNRESET"))),
    );
    socket.on("close", () => fail("the connection closed during the TLS handshake"));
  });
}

function unreachable(message: string, isBusy: boolean, retryAfterMs = 0): JoinRefusal {
  return { code: "unreachable", message, hint: "", ...(isBusy ? { retryAfterMs } : {}) };
}

/**
 * Returns the pinned root, or its signed successor. The trust domain is only the server's claim.
 * Before the secret is sent, serverTls() verifies under that root that the peer is this trust
 * domain's config server.
 */
async function findAnchor(
  peer: PeerChain,
  { caSha256, hasToken }: { readonly caSha256: string; readonly hasToken: boolean },
  server: string,
  nowMs: number,
): Promise<Result<Anchor, JoinRefusal>> {
  const claimed = claimedAnchors(peer.chain);
  const pinned = claimed.find((pem) => sha256OfAnchor(pem) === caSha256);
  const successor = pinned ? undefined : await fetchSuccessor(new URL(server), [caSha256], nowMs);
  const { pin, it, hint, newPin, place } = hasToken ? TOKEN_WORDS : RULE_WORDS;
  if (successor?.isCompromised) {
    const message = `${pin} is from before a compromise of the mesh's root. ${it} was not sent`;
    return err({ code: "wrong_ca", message, hint });
  }
  const root = pinned ?? successor?.successorPem;
  if (root === undefined) {
    const presented = sha256OfAnchor(claimed.at(-1) ?? "") ?? "none";
    return err({
      code: "wrong_ca",
      message: `${server} does not present the CA that ${pin} pins: ${pin} has ${caSha256}, the server ${presented}. ${hasToken ? "The token" : it} was not sent`,
      hint: `if the server was reinstalled or its former CA has expired, ask for ${newPin}; if not, another machine is answering at its address`,
    });
  }
  const identity = parseSpiffeId(peer.identity ?? "");
  if (!identity.ok) {
    const message = `${server} has no SPIFFE ID: it is not a config server. Nothing was sent to it`;
    return err({
      code: "not_a_config_server",
      message,
      hint: `check the server's address in ${place}`,
    });
  }
  return ok({ trustDomain: identity.value.trustDomain, root });
}

/** Names a feature of the CA that Deno rejects, because its TLS error does not. */
async function checkRuntime(
  { chain }: PeerChain,
  hasToken: boolean,
): Promise<JoinRefusal | undefined> {
  if (isBun) return undefined;
  const feature = (await import("#agent/pki/deno-limits.ts")).unsupportedByDeno(chain);
  if (feature === undefined) return undefined;
  const message = `the mesh's CA has ${feature}, which Deno does not support${unused(hasToken)}`;
  return { code: "unsupported_ca", message, hint: "run this agent on Bun" };
}

/**
 * Reports clock skew explicitly, because the TLS error for a certificate outside its validity does
 * not mention clocks.
 */
function checkClock(
  { validMs: [from, to] }: PeerChain,
  server: string,
  nowMs: number,
  hasToken: boolean,
): JoinRefusal | undefined {
  if (!(nowMs < from || nowMs > to)) return undefined;
  const [begin, end, now] = [from, to, nowMs].map((ms) => new Date(ms).toISOString());
  return {
    code: "wrong_clock",
    message: `it is ${now} by this host's clock, and the certificate of ${server} is valid from ${begin} to ${end}${unused(hasToken)}`,
    hint: `set this host's clock (timedatectl set-ntp true), then ${again(hasToken)}; if the clock is right, check the server's`,
  };
}

export function refusalOf(failure: RequestFailure): JoinRefusal {
  if (failure.is === "too_soon") return unreachable(failure.reason, true, failure.retryAfterMs);
  if (failure.is === "unreachable") return unreachable(failure.reason, failure.isBusy === true);
  const message = `the config server rejected the request (${failure.code}): ${failure.message}`;
  const code =
    failure.code === "name_taken" || failure.code === "group_full" ? failure.code : "refused";
  return { code, message, hint: failure.hint ?? NEW_TOKEN };
}

function readResponse(value: unknown): JoinResponse | undefined {
  const { host, trustDomain, certificates, trustBundle } = (value ?? {}) as {
    readonly [name: string]: unknown;
  };
  if (typeof host !== "string" || typeof trustDomain !== "string") return undefined;
  if (!isTexts(certificates) || !isTexts(trustBundle)) return undefined;
  return { host, trustDomain, certificates, trustBundle };
}

// API routes for hosts: join once with a token, then renew certificates and send reports with the
// resulting identity.

import { type Context, Hono } from "hono";
import type * as z from "zod";
import {
  addressesBody,
  type CertificateRequest,
  certificateBody,
  type JoinRequest,
  joinBody,
  type ReadinessRequest,
  readinessBody,
} from "#agent/api/messages/host-requests.ts";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import {
  type AddressesResponse,
  type CertificateResponse,
  type JoinResponse,
  type MembershipResponse,
  PROCESS_HEADER,
  type SelfResponse,
} from "#agent/api/session/session.ts";
import { ROOTS_PATH, type RootsResponse } from "#agent/api/session/trust.ts";
import { BACKDATE_MS } from "#agent/base/clock.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { caWarningsOf } from "#registry/ca/ca-expiry.ts";
import type { Issued, IssueRefusal } from "#registry/ca/issuer.ts";
import { membershipIdOf } from "#registry/ca/membership-serial.ts";
import { hashOfSecret } from "#registry/ca/secrets.ts";
import { heldAddresses, reportAddresses, witnessed } from "#registry/changes/address-claims.ts";
import { type ComputeHosts, reportReadiness } from "#registry/changes/host-changes.ts";
import type { Refusal } from "#registry/changes/plan/change.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { refuse, tooSoon } from "#registry/http/errors.ts";
import { hostOf, NOT_A_MEMBER } from "#registry/http/host-of.ts";
import type { Bindings, Peer } from "#registry/http/peer.ts";
import { BODY_BYTES_MAX, bounded, readBody } from "#registry/http/validation.ts";
import { blockedPaths, describeInbound } from "#registry/push/blocked-hosts.ts";
import { REVOCATIONS_MAX } from "#registry/revocation/revocation-feeds.ts";
import { joinKeyOf, underFormerRoot } from "#registry/rotation/former-root.ts";
import type { RootRotation } from "#registry/rotation/root-rotation.ts";
import type { Attestation, HostRecord } from "#registry/store/store.ts";
import { witnessAddress } from "./address-witnesses.ts";
import { checkJoin, type JoinCheckDeps, NEW_TOKEN, refuseJoin } from "./check-join.ts";
import { type Returning, returningHost } from "./expired-renewal.ts";
import { HostReturns } from "./host-returns.ts";
import type { JoinBatches } from "./join-batches.ts";
import { checkLeave, leave } from "./leave.ts";
import type { LossCheckDeps } from "./lost-workloads.ts";
import { findOtherMachine } from "./other-machine.ts";
import { senderOfReport } from "./report-sender.ts";

export type AgentRoutesDeps = ServerCore &
  JoinCheckDeps &
  LossCheckDeps & {
    readonly rotation: RootRotation;
    readonly joins: JoinBatches;
  };

export function agentRoutes(deps: AgentRoutesDeps) {
  const { store, mesh, hub, issuer, clock } = deps;
  const returns = new HostReturns(deps);
  return new Hono<{ Bindings: Bindings }>()
    .post("/v1/join", bounded(BODY_BYTES_MAX), (c) => join(c, deps))
    .get("/v1/self", async (c) => {
      const host = await hostOf(c.env.peer, issuer.trustDomain, store);
      if (!host.ok) return refuse(c, 401, "not_a_host", host.error, NEW_TOKEN);
      const { name, serviceAccounts } = host.value;
      const { version: serverVersion } = deps;
      // `meshctl check` reads the root from the host's own files.
      const intermediates = issuer.expiries.filter(({ kind }) => kind === "intermediate");
      const { hosts } = await deps.meshSessions.statuses(await store.state());
      const blocked = blockedPaths(hosts).filter(({ to }) => to === name);
      const wallMs = clock.wallMs();
      return c.json({
        unreachable: blocked.length > 0 ? describeInbound(blocked) : undefined,
        host: name,
        serviceAccounts,
        serverVersion,
        wallMs,
        ...caWarningsOf(intermediates, wallMs, deps.rotation.warnings),
      } satisfies SelfResponse);
    })
    .post(ROOTS_PATH, (c) =>
      c.json({
        trustDomain: issuer.trustDomain,
        current: deps.rotation.update,
        retired: deps.roots.record.retired,
      } satisfies RootsResponse),
    )
    .get("/v1/membership", (c) => membershipResponse(c, deps))
    .get("/v1/self/leave-check", (c) => checkLeave(c, deps))
    .delete("/v1/self", (c) => leave(c, deps))
    .post("/v1/certificates", bounded(BODY_BYTES_MAX), async (c) => {
      // The body comes first. A host could delay it until another host has its name.
      const body = await readBody(c, certificateBody);
      const peer = body.ok ? await underFormerRoot(c.env.peer, body.value, deps) : c.env.peer;
      if (peer.is === "expired") return issueToReturning(c, deps, returns, peer, body);
      const host = await hostOf(peer, issuer.trustDomain, store);
      if (!host.ok) return refuse(c, 401, "not_a_host", host.error, NEW_TOKEN);
      const { name } = host.value;
      if (hub.cloneDetector.isCopy({ host: name, remoteAddress: c.env.remoteAddress }))
        return refuse(c, 403, "host_is_clone", A_COPY, JOIN_ANEW);
      if (!body.ok) return body.error;
      const { csrs } = body.value;
      const waitMs = deps.limits.certificates(name, c.env.remoteAddress, csrs.length);
      if (waitMs > 0) return tooSoon(c, waitMs, `${name} asked for too many certificates`);
      return issueAll(c, deps, host.value, body.value);
    })
    .post("/v1/addresses", bounded(BODY_BYTES_MAX), (c) => storeAddresses(c, deps))
    .post("/v1/readiness", bounded(BODY_BYTES_MAX), async (c) => {
      const report = await readReport(c, deps, readinessBody);
      if (!report.ok) return report.error;
      const { host, body } = report.value;
      const { name, ready: before = [] } = host;
      const { remoteAddress } = c.env;
      const compute = reportReadiness(name, body);
      const ready = compute([host])?.putHosts[0]?.ready;
      if (ready === undefined) return c.json({ ready: before });
      const waitMs = deps.limits.readiness(name, remoteAddress);
      if (waitMs > 0)
        return tooSoon(c, waitMs, `the readiness of apps on ${name} changes too often`);
      return unlessLost(c, await mesh.report(name, compute), { ready });
    });
}

async function storeAddresses(c: Context<{ Bindings: Bindings }>, deps: AgentRoutesDeps) {
  const { store, mesh, hub, limits } = deps;
  const report = await readReport(c, deps, addressesBody);
  if (!report.ok) return report.error;
  const { host, body } = report.value;
  const { name } = host;
  const { remoteAddress } = c.env;
  const isHere = deps.hostAddresses().includes(remoteAddress ?? "");
  const changes = async (of: string, compute: ComputeHosts): Promise<boolean> => {
    const others = (hub.latest?.hosts ?? []).filter((other) => other.name !== of);
    return compute([(await store.host(of)) ?? [], others].flat())?.putHosts[0] !== undefined;
  };
  const compute = reportAddresses(name, { ...body, remoteAddress, isHere });
  if (await changes(name, compute)) {
    const waitMs = limits.addresses(name, remoteAddress);
    if (waitMs > 0) return tooSoon(c, waitMs, `${name} keeps changing its addresses`);
    const stored = await mesh.report(name, compute);
    if (!stored.ok) return unlessLost(c, stored, {});
  }
  const { needsWitness: address } = body;
  if (address && (await changes(name, witnessed(name, address))) && limits.witnesses(name) === 0) {
    const proven = new Set<string>();
    await witnessAddress(
      deps,
      (await store.state()).hosts,
      { host: name, address },
      async (end) => {
        if (proven.has(end.host)) return;
        proven.add(end.host);
        const proof = witnessed(end.host, end.address);
        if ((await changes(end.host, proof)) && limits.addresses(name, undefined) === 0)
          await mesh.report(end.host, proof);
      },
    );
  }
  const addresses = heldAddresses((await store.host(name)) ?? host);
  return c.json({ addresses } satisfies AddressesResponse);
}

/** Reads a host's report about itself. Rejects it unless it comes from that host's machine. */
async function readReport<T extends Pick<ReadinessRequest, "addresses">>(
  c: Context<{ Bindings: Bindings }>,
  deps: AgentRoutesDeps,
  schema: z.ZodType<T>,
): Promise<Result<{ readonly host: HostRecord; readonly body: T }, Response>> {
  const { peer, remoteAddress } = c.env;
  const first = await hostOf(peer, deps.issuer.trustDomain, deps.store);
  if (!first.ok) return err(refuse(c, 401, "not_a_host", first.error, NEW_TOKEN));
  const body = await readBody(c, schema);
  if (!body.ok) return body;
  const processId = c.req.header(PROCESS_HEADER);
  const candidate = {
    host: first.value.name,
    remoteAddress,
    ownAddresses: body.value.addresses,
    processId,
  };
  const sender = await senderOfReport(first.value, candidate, {
    ...deps,
    cloneDetector: deps.hub.cloneDetector,
  });
  const host = await hostOf(peer, deps.issuer.trustDomain, deps.store); // Another host may have this name by now.
  if (!host.ok) return err(refuse(c, 401, "not_a_host", host.error, NEW_TOKEN));
  if (sender === "clone") return err(refuse(c, 403, "host_is_clone", A_COPY, JOIN_ANEW));
  if (sender === "unproven") return err(refuse(c, 503, "unknown_address", UNPROVEN));
  return ok({ host: host.value, body: body.value });
}

async function join(c: Context<{ Bindings: Bindings }>, deps: AgentRoutesDeps): Promise<Response> {
  const body = await readBody(c, joinBody);
  return body.ok ? admitHost(c, deps, body.value, hashOfSecret(body.value.secret)) : body.error;
}

/** `secretSha256` is the key of a token, or with `attestation` that of a join rule. */
export async function admitHost(
  c: Context<{ Bindings: Bindings }>,
  deps: AgentRoutesDeps,
  { host, csr, wallMs }: Omit<JoinRequest, "secret">,
  secretSha256: string,
  attestation?: Attestation,
): Promise<Response> {
  const { hub, issuer, clock } = deps;
  const { remoteAddress } = c.env;
  const isStored = (await deps.store.token(secretSha256)) !== undefined;
  const waitMs = deps.limits.join(remoteAddress, isStored ? secretSha256 : "");
  if (waitMs > 0) return tooSoon(c, waitMs, "too many rejected join tokens from this address");
  const use = {
    secretSha256,
    host,
    atMs: clock.wallMs(),
    observedAddress: remoteAddress,
    requestSha256: hashOfSecret(csr),
    renewableMs: deps.renewableMs,
    attestation,
  };
  // Check the token first: signing costs a thousand times more than a lookup, and this route is
  // unauthenticated.
  const good = await checkJoin(use, deps);
  if (!good.ok) return refuseJoin(c, good.error, use);
  const { token } = good.value;
  const { group } = good.value.host;
  const aheadMs = wallMs - use.atMs;
  if (Math.abs(aheadMs) >= BACKDATE_MS)
    return refuse(c, 403, "wrong_clock", clockText(aheadMs), SET_CLOCK);
  const other = await findOtherMachine(deps, { host, remoteAddress });
  if (other?.waitMs !== undefined)
    return tooSoon(c, other.waitMs, `the server has just started, and ${host} may still reconnect`);
  if (other !== undefined) return refuseConnected(c, host, other.remoteAddress, attestation);
  const delay = group && delayGroupJoin(c, deps, group.tokenId, token.group?.hostsMax);
  if (delay !== undefined) return delay;
  // Sign before redeeming the token, so that a bad CSR does not consume it.
  const issued = await issuer.issue(csr, { ...good.value.host, serviceAccounts: [] });
  if (!issued.ok) return refuse(c, 403, issued.error, CSR_REFUSALS[issued.error], RETRY_JOIN);
  const joinKey = joinKeyOf(issued.value);
  if (attestation && attestation.publicKey !== joinKey)
    return refuse(c, 403, "csr_wrong_key", "the evidence is bound to another key than the CSR's");
  const joined = await deps.joins.add({ ...use, joinKey }, token.createdBy); // authoritative: others may have used the token meanwhile
  if (!joined.ok) return refuseJoin(c, joined.error, use);
  if (membershipIdOf(joined.value) !== membershipIdOf(good.value.host))
    return tooSoon(c, 1, `${host} joined or left meanwhile`); // the repeated request gets the right serial
  if (joined.value.joinedAtMs === use.atMs) deps.limits.admitted(remoteAddress); // not for a retried join
  hub.noteIssued(host, issued.value.notAfterMs);
  hub.cloneDetector.forget(host); // a machine that was a clone of this host now owns the name
  await deps.certificateLog.record(`host/${host}`, [issued.value], remoteAddress);
  return c.json({
    host: joined.value.name,
    trustDomain: issuer.trustDomain,
    certificates: issued.value.certificates,
    trustBundle: issuer.trustBundle,
  } satisfies JoinResponse);
}

function delayGroupJoin(c: Context, deps: AgentRoutesDeps, tokenId: string, hostsMax?: number) {
  if (deps.hub.revocations.list.ids.size >= REVOCATIONS_MAX)
    return tooSoon(c, 60_000, "the revocation list is full, because too many hosts have left");
  const waitMs = deps.limits.groupJoin(tokenId, hostsMax);
  return waitMs > 0 ? tooSoon(c, waitMs, "too many hosts joined with this token") : undefined;
}

function refuseConnected(c: Context, host: string, from?: string, attestation?: Attestation) {
  const message = `${host} is already a member, connected from ${whereText(from)}`;
  const hint = attestation
    ? `this machine is a clone of it, and needs a certificate or TPM of its own. To replace that host instead, stop it, and let an admin run \`meshctl host machine reset ${attestation.machine}\``
    : `the token was not used. Join this machine under another name; to replace that host, first run \`meshctl host remove ${host}\``;
  return refuse(c, 409, "host_is_connected", message, { hint });
}

/**
 * A report that lost the race against other servers was not stored. A 503 makes the agent resend
 * it.
 */
const unlessLost = (c: Context, stored: Result<unknown, Refusal>, body: object): Response =>
  !stored.ok && stored.error.code === "conflict"
    ? refuse(c, 503, "conflict", "other servers kept changing the mesh: try again")
    : c.json(body);

/** Reports whether the sender can continue with its certificate or must rejoin. Changes nothing. */
async function membershipResponse(
  c: Context<{ Bindings: Bindings }>,
  deps: AgentRoutesDeps,
): Promise<Response> {
  const { remoteAddress } = c.env;
  const respond = (reason?: string): Response => {
    const body: MembershipResponse =
      reason === undefined ? { isMember: true } : { isMember: false, reason };
    return c.json(body);
  };
  if ("chain" in c.env.peer) {
    const waitMs = deps.limits.expiredCheck(remoteAddress); // Any client can present an expired certificate.
    if (waitMs > 0) return tooSoon(c, waitMs, "too many expired certificates from this address");
  }
  const peer = await underFormerRoot(c.env.peer, "unproven", deps);
  if (peer.is === "expired") {
    const found = await returningHost(peer, deps);
    return respond(!found.ok && found.error.is === "refused" ? found.error.why : undefined);
  }
  const host = await hostOf(peer, deps.issuer.trustDomain, deps.store);
  if (!host.ok)
    return peer.is === "verified" ? respond(host.error) : refuse(c, 401, "not_a_host", host.error);
  const isCopy = deps.hub.cloneDetector.isCopy({ host: host.value.name, remoteAddress });
  return respond(isCopy ? A_COPY : undefined);
}

/** Renews only the host's own certificate. With that, the host requests the others as usual. */
async function issueToReturning(
  c: Context<{ Bindings: Bindings }>,
  deps: AgentRoutesDeps,
  returns: HostReturns,
  peer: Extract<Peer, { is: "expired" }>,
  body: Result<CertificateRequest, Response>,
): Promise<Response> {
  const found = await returningHost(peer, deps);
  if (!found.ok)
    return found.error.is === "too_soon"
      ? tooSoon(c, found.error.waitMs, found.error.why)
      : refuse(c, 401, "not_a_host", found.error.why, NEW_TOKEN);
  const { host, ...returned }: Returning = found.value;
  const { remoteAddress } = c.env;
  if (!body.ok) return body.error;
  const [csr = "", ...others] = body.value.csrs;
  const waitMs = deps.limits.addresses(host.name, remoteAddress);
  if (waitMs > 0) return tooSoon(c, waitMs, `${host.name} came back too often`);
  const issued = await deps.issuer.issue(csr, { ...host, serviceAccounts: [] });
  if (!issued.ok || others.length > 0)
    return refuse(c, 403, "own_certificate_first", "this host's own certificate has expired", {
      hint: "renew only that certificate first, then the others",
    });
  // Audited, because a clone of this host's disk would return the same way.
  const isMember = await returns.record(host.name, returned, whereText(remoteAddress));
  if (!isMember) return refuse(c, 401, "not_a_host", NOT_A_MEMBER, NEW_TOKEN); // removed meanwhile
  await deps.certificateLog.record(`host/${host.name}`, [issued.value], remoteAddress);
  const { identity, certificates } = issued.value;
  return c.json({
    issued: [{ identity, certificates }],
    trust: deps.rotation.update,
  } satisfies CertificateResponse);
}

const whereText = (address: string | undefined): string =>
  address ?? "the config server's own machine";

const clockText = (aheadMs: number): string =>
  `this host's clock is ${Math.round(Math.abs(aheadMs) / 60_000)} min ${aheadMs > 0 ? "ahead of" : "behind"} the config server's, so its certificates would not be valid`;

/** Issues all requested certificates or none. */
async function issueAll(
  c: Context<{ Bindings: Bindings }>,
  { issuer, hub, certificateLog, rotation }: AgentRoutesDeps,
  host: HostRecord,
  { csrs, isForMetrics = false }: CertificateRequest,
): Promise<Response> {
  const own = hostIdentity(issuer.trustDomain, host.name);
  const all: Issued[] = [];
  for (const [i, csr] of csrs.entries()) {
    const one = await issuer.issue(csr, host, isForMetrics);
    if (!one.ok) {
      const reason = CSR_REFUSALS[one.error];
      const problems = [{ path: `csrs[${i}]`, reason, severity: "error" as const }];
      const hint = `an operator grants it: meshctl host grant add ${host.name} NAMESPACE/ACCOUNT`;
      return refuse(c, 403, one.error, `csrs[${i}]: ${reason}`, { hint, problems });
    }
    const { identity, notAfterMs } = one.value;
    if (identity === own && !isForMetrics) hub.noteIssued(host.name, notAfterMs);
    all.push(one.value);
  }
  await certificateLog.record(`host/${host.name}`, all, c.env.remoteAddress);
  const issued = all.map(({ identity, certificates }) => ({ identity, certificates }));
  return c.json({ issued, trust: rotation.update } satisfies CertificateResponse);
}

const A_COPY = "another machine is connected as this host: this one is a clone of it";
const UNPROVEN =
  "this host is known at other addresses: try again when the server has stored this address";
const JOIN_ANEW = { hint: "join this machine with its own token: meshctl join" };
const SET_CLOCK = {
  hint: "set the clock (timedatectl set-ntp true), then repeat the join: a token stays valid",
};
const RETRY_JOIN = { hint: "run `meshctl join -` again: the token was not used" };

const CSR_REFUSALS: Readonly<Record<IssueRefusal, string>> = {
  csr_too_large: "the certificate request is too large",
  csr_malformed: "the certificate request is not PKCS#10 in PEM",
  csr_bad_signature: "the certificate request has an invalid signature",
  csr_wrong_key: "the certificate request's key is not ECDSA P-256",
  csr_not_spiffe: "the certificate request does not name exactly one SPIFFE ID",
  identity_not_granted: "the host is not granted this identity",
};

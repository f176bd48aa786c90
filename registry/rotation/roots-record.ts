// The mesh's roots and the state of their rotation. It is one encrypted record in the store, so any
// server continues a rotation (ADR 125). A phase ends when all hosts and servers have confirmed it.
//
//   start --> distribute --> renew --> retire --> done      compromised: any state --> done
//                 | abort      | abort
//                 v            v
//   done <--- withdraw <---- revert
import { X509Certificate } from "node:crypto";
import {
  type RotationPhase,
  type RotationRequest,
  SKIPPED_HOSTS_MAX,
} from "#agent/api/operator/rotation.ts";
import { FORMER_ROOTS_MAX, type RetiredRoot, type Successor } from "#agent/api/session/trust.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { rootOf, sha256OfAnchor } from "#agent/io/trust-anchor.ts";
import { createStatementKey } from "#agent/pki/signed-statement.ts";
import { anchorOfCa, type Ca, type MeshCa } from "#registry/ca/ca-files.ts";
import type { Issuer } from "#registry/ca/issuer.ts";

export interface RootsRecord {
  /** See TrustUpdate. */
  readonly sequence: number;
  /** A trust anchor, like the roots in `retired` and `withdrawn`. */
  readonly rootPem: string;
  /** The CA of `rootPem`, for servers that still have a former one. Absent before a rotation. */
  readonly current?: MeshCa | undefined;
  /** Present while hosts trust two roots. */
  readonly next?: MeshCa | undefined;
  /** Absent: no rotation is running. */
  readonly phase?: RotationPhase | undefined;
  /** Wall time at which the phase began. */
  readonly sinceMs?: number;
  /** The phase lasts until an operator resumes it. */
  readonly isPaused?: boolean;
  /** See RotationStatus. */
  readonly notBeforeMs?: number | undefined;
  readonly skipped?: readonly string[];
  /** Both oldest first. `withdrawn` has the new roots of aborted rotations, in PEM. */
  readonly retired: readonly RetiredRoot[];
  readonly withdrawn: readonly string[];
}

export interface Transition {
  readonly record: RootsRecord;
  /** The audit line. */
  readonly action: string;
}

/** `issuer` must be under the record's root. */
interface TransitionDeps {
  readonly issuer: Pick<Issuer, "signLongLived">;
  readonly nowMs: number;
}

export async function start(
  record: RootsRecord,
  { ca: given, mode }: Extract<RotationRequest, { action: "start" }>,
  deps: TransitionDeps,
): Promise<Result<Transition, string>> {
  const ca = { ...given, endorsementKeyPem: createStatementKey() };
  const { certificatePem } = ca.root;
  if (record.phase !== undefined && mode !== "compromised")
    return err(
      "a rotation is running: run `meshctl ca rotate --resume`, or `meshctl ca rotate --abort`",
    );
  if (
    [record, ...record.retired].some(
      ({ rootPem }) => rootOf(rootPem).trim() === certificatePem.trim(),
    )
  )
    return err(
      "the mesh has or had this root: give a new root. `meshctl ca import` replaces only the intermediate",
    );
  if (mode !== "compromised")
    return ok(enter("distribute", { ...record, next: ca, skipped: [] }, deps, mode === "paused"));
  const replaced = await withRoot(withoutNext(record), ca, true, deps);
  const exposed = [
    ...replaced.retired.flatMap(({ rootPem, certificates }) => [rootPem, ...certificates]),
    ...replaced.withdrawn,
    ...(record.next === undefined ? [] : certificatesOf(record.next)),
  ].map(publicKeyOf);
  if (certificatesOf(ca).some((pem) => exposed.includes(publicKeyOf(pem))))
    return err("the new chain has a key of an earlier chain: give a chain whose keys are all new");
  return ok({
    record: enter(undefined, { ...replaced, skipped: [] }, deps).record,
    action: `rotate root CA: replace the compromised root by ${sha256OfAnchor(anchorOfCa(ca))}, and revoke all tokens and sessions`,
  });
}

/** Ends the running phase. */
export async function advance(record: RootsRecord, deps: TransitionDeps): Promise<Transition> {
  const { phase, next } = record;
  if (next === undefined) {
    const action = `rotate root CA: ${phase === "retire" ? "completed" : "aborted"}`;
    return { record: { ...record, phase: undefined, skipped: [] }, action };
  }
  if (phase === "distribute") return enter("renew", record, deps);
  if (phase === "revert") return enter("withdraw", withoutNext(record), deps);
  return enter("retire", await withRoot(record, next, false, deps), deps);
}

export function abort(record: RootsRecord, deps: TransitionDeps): Result<Transition, string> {
  if (record.phase === "distribute") return ok(enter("withdraw", withoutNext(record), deps));
  if (record.phase === "renew") return ok(enter("revert", record, deps));
  if (record.phase === undefined) return err(NOT_RUNNING);
  const reason =
    record.phase === "retire"
      ? "the old root is already retired"
      : "the rotation is already aborted";
  return err(`${reason}: run \`meshctl ca rotate --resume\``);
}

export function skip(record: RootsRecord, hosts: readonly string[]): Result<Transition, string> {
  if (record.phase === undefined) return err(NOT_RUNNING);
  const skipped = [...new Set([...(record.skipped ?? []), ...hosts])];
  if (skipped.length > SKIPPED_HOSTS_MAX)
    return err(`a rotation skips at most ${SKIPPED_HOSTS_MAX} hosts: start or remove the others`);
  return ok({ record: { ...record, skipped }, action: `rotate root CA: skip ${hosts.join(", ")}` });
}

export const resume = (record: RootsRecord): Result<Transition, string> =>
  record.isPaused
    ? ok({ record: { ...record, isPaused: false }, action: "rotate root CA: resume" })
    : err("no rotation is paused: see `meshctl ca rotate --status`");

const NOT_RUNNING = "no rotation is running: see `meshctl ca rotate --status`";

function enter(
  phase: RotationPhase | undefined,
  record: RootsRecord,
  { nowMs }: TransitionDeps,
  isPaused = false,
): Transition {
  // The time exceeds any number that a restore has lost.
  const sequence = Math.max(record.sequence + 1, Math.floor(nowMs));
  const roots = [record.rootPem, record.next ? anchorOfCa(record.next) : []].flat();
  return {
    record: { ...record, sequence, phase, isPaused, sinceMs: nowMs, notBeforeMs: undefined },
    action: `rotate root CA: phase ${phase}, trusting ${roots.map(sha256OfAnchor).join(" and ")}`,
  };
}

/** The statement cannot be taken back, so it is signed only when an abort is no longer possible. */
async function withRoot(
  record: RootsRecord,
  ca: MeshCa,
  isCompromised: boolean,
  { issuer }: TransitionDeps,
): Promise<RootsRecord> {
  const successorPem = anchorOfCa(ca);
  const signed = await issuer.signLongLived(
    JSON.stringify({ successorPem, isCompromised } satisfies Successor),
  );
  const retired = [...record.retired, { rootPem: record.rootPem, ...signed }].slice(
    -FORMER_ROOTS_MAX,
  );
  return { ...record, rootPem: successorPem, current: ca, next: undefined, retired };
}

function withoutNext({ next, ...record }: RootsRecord): RootsRecord {
  if (next === undefined) return record;
  return {
    ...record,
    withdrawn: [...record.withdrawn, anchorOfCa(next)].slice(-FORMER_ROOTS_MAX),
  };
}

const certificatesOf = ({ root, intermediate }: Ca): readonly string[] => [
  root.certificatePem,
  intermediate.certificatePem,
  ...(intermediate.issuers ?? []),
];

const publicKeyOf = (pem: string): string =>
  String(new X509Certificate(pem).publicKey.export({ type: "spki", format: "pem" }));

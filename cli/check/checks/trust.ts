// Checks this host's trusted roots, certificates and key file permissions.

import { BACKDATE_MS } from "#agent/base/clock.ts";
import { overdueLeftMs, warningPeriodMs } from "#agent/contracts/certificates/expiry.ts";
import { agentOf, type Facts } from "#cli/check/facts.ts";
import { type Finding, findingsFor } from "#cli/host/finding.ts";
import type { FileMode, HostFiles, StoredCertificate } from "#cli/host/state.ts";

const { ok, warning, error, unseen } = findingsFor("trust");

const OTHERS = 0o077;
const ROOT_WARN_MS = 180 * 86_400_000;
const JOIN = "meshctl join - # with a new token: meshctl host token create --host HOST";

export function checkTrust(facts: Facts): readonly Finding[] {
  const { files, nowMs } = facts;
  if (files === undefined) return [ok("member", "this host has not joined: it holds no keys yet")];
  if (!files.ok) return [unseen("files", "keys and trust", files.error)];
  return [
    ...permissions(files.value),
    ...files.value.damaged.map((path) => error("damaged", `${path} is corrupt`, JOIN)),
    ...roots(files.value, nowMs),
    ...files.value.certificates.map((one) => checkCertificate(one, nowMs)),
    ...missing(facts, files.value),
  ];
}

function permissions({ directory, files }: HostFiles): readonly Finding[] {
  const isOpen = ({ mode }: FileMode): boolean => (mode & OTHERS) !== 0;
  const open = [directory, ...files].filter(isOpen);
  const owned = files.filter(({ uid }) => uid !== directory.uid);
  const findings = [
    ...open.map(({ path, mode }) =>
      error(
        "mode",
        `other users can access ${path} (mode ${mode.toString(8)})`,
        `chmod ${path === directory.path ? 700 : 600} ${path}`,
      ),
    ),
    ...owned.map(({ path, uid }) =>
      error(
        "owner",
        `${path} belongs to uid ${uid}, the state directory to uid ${directory.uid}: the agent cannot use it`,
        `chown -h ${directory.uid} ${path}`,
      ),
    ),
  ];
  return findings.length > 0
    ? findings
    : [
        ok(
          "modes",
          `${files.length} files under ${directory.path} are accessible only to their owner`,
        ),
      ];
}

function roots({ roots: all, trustDomain }: HostFiles, nowMs: number): readonly Finding[] {
  if (all.length === 0)
    return [error("roots", "this host has no root certificate, so it trusts no peer", JOIN)];
  return all.map(({ sha256, notBeforeMs, notAfterMs }) => {
    const text = `root of ${trustDomain}, SHA-256 ${sha256}`;
    const until = date(notAfterMs);
    if (notAfterMs < nowMs) return error("roots", `the ${text} expired on ${until}`, JOIN);
    if (notAfterMs - nowMs < warningPeriodMs(notAfterMs - notBeforeMs, ROOT_WARN_MS))
      return warning(
        "roots",
        `the ${text} expires on ${until}`,
        "run `meshctl ca rotate` on a config server before that day",
      );
    return ok("roots", `${text}, until ${until}`);
  });
}

const date = (ms: number): string => new Date(ms).toISOString().slice(0, 16).replace("T", " ");

function checkCertificate(
  { identity, notBeforeMs, notAfterMs, flaw }: StoredCertificate,
  nowMs: number,
): Finding {
  if (flaw !== undefined)
    return error(
      "certificate",
      `${identity}: ${flaw}`,
      "meshctl host renew # or join again with a new token",
    );
  if (nowMs < notBeforeMs)
    return error(
      "certificate",
      `${identity} is valid only from ${date(notBeforeMs)} on`,
      "set this host's clock",
    );
  const left = notAfterMs - nowMs;
  if (left <= 0)
    return error(
      "certificate",
      `${identity} expired on ${date(notAfterMs)}: peers reject it`,
      `meshctl host renew # if the server refuses: ${JOIN}`,
    );
  if (left < overdueLeftMs(notAfterMs - notBeforeMs - BACKDATE_MS))
    return warning(
      "certificate",
      `${identity} should have been renewed by now, and expires on ${date(notAfterMs)}`,
      "meshctl host renew # the agent's log shows why the renewal failed",
    );
  return ok("certificate", `${identity}, until ${date(notAfterMs)}`);
}

function missing(facts: Facts, { host, certificates }: HostFiles): readonly Finding[] {
  const certified = new Set(certificates.map(({ identity }) => identity));
  const lacking = (agentOf(facts)?.snapshot?.workloads ?? []).filter(
    ({ identity }) => !certified.has(identity),
  );
  return lacking.map(({ identity, namespace, serviceAccount }) =>
    error(
      "missing",
      `there is no certificate for ${identity}: its workload cannot use mTLS`,
      isGranted(facts, `${namespace}/${serviceAccount}`)
        ? "meshctl host renew # the account is granted; the agent's log shows why the request failed"
        : `meshctl host grant add ${host} ${namespace}/${serviceAccount} # on an operator's machine`,
    ),
  );
}

const isGranted = ({ servers }: Facts, account: string): boolean =>
  servers.some(
    ({ outcome }) =>
      outcome.is === "answered" && outcome.self?.serviceAccounts.includes(account) === true,
  );

// Evaluates PolicyTests with the agents' compiler and `explain` (docs/design/safe-changes.md). A
// name or port that does not exist fails its case, so that a typo cannot pass as a denial.

import type { PolicyTestCase } from "#agent/api/ironmesh/policy-test.ts";
import { specOf, titleOf } from "#agent/api/resource.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { spiffeIdOf } from "#agent/api/schema/spiffe.ts";
import { suggest } from "#agent/api/schema/suggest.ts";
import { trustedNamespacesIn } from "#agent/api/security/trusted-namespaces.ts";
import type { MeshSettings } from "#agent/api/session/session.ts";
import { err, ok, type Problem, type Result } from "#agent/base/result.ts";
import { trustDomainOf } from "#agent/policy/authz/identity-parts.ts";
import {
  foreignIdentityIn,
  type KnownPartner,
  PLAINTEXT,
} from "#agent/policy/explain/directory.ts";
import { furtherChecks } from "#agent/policy/explain/explain.ts";
import { explainQuery } from "#agent/policy/explain/query.ts";
import { timeSlices } from "#registry/changes/check-documents.ts";
import { WORK_MAX } from "#registry/changes/work-limit.ts";
import { type DeclaredMesh, type DeclaredWorkload, declaredMeshOf } from "./declared-mesh.ts";
import { type TestTarget, TestTargets } from "./test-targets.ts";

/** From TEST-NET-1 (RFC 5737), so that no real address block contains it. */
const DEFAULT_ADDRESS = "192.0.2.1";

interface Client {
  /** A SPIFFE ID, or PLAINTEXT. */
  readonly from: string;
  /** Only for a pod: its namespace. */
  readonly trustedNamespaces?: readonly string[];
  /** Only for a partner's client. */
  readonly partners?: readonly KnownPartner[];
}

export interface TestFailure {
  readonly problem: Problem;
  /** Identifies the case and its workload across versions of the mesh. */
  readonly key: string;
  readonly namespace: string;
  /** `foreign_client`: another namespace lacks the client. `work`: the tests exceed their budget. */
  readonly cause: "case" | "foreign_client" | "work";
}

/** Runs the PolicyTests among valid resources, for `meshctl policy test`. Returns the failures. */
export async function testPolicies(
  documents: readonly ResourceDocument[],
  trustDomain: string,
): Promise<Problem[]> {
  const mesh: MeshSettings = {
    trustDomain,
    rootNamespace: ROOT_NAMESPACE,
    outboundPolicy: "allow_any",
  };
  const runner = new PolicyTestRunner(documents, mesh);
  return (await runner.run(documents.filter(isPolicyTest))).map(({ problem }) => problem);
}

export const isPolicyTest = ({ kind }: ResourceDocument): boolean => kind === "PolicyTest";

/** Splits `NAME` or `NAMESPACE/NAME`. */
export function clientOf({ from }: PolicyTestCase, own: string): [namespace: string, name: string] {
  const slash = from.indexOf("/");
  return [slash < 0 ? own : from.slice(0, slash), from.slice(slash + 1)];
}

export class PolicyTestRunner {
  /** The work of all runs, in the units of WORK_MAX. */
  spent = 0;
  readonly #declared: DeclaredMesh;
  readonly #mesh: MeshSettings;
  readonly #targets: TestTargets;
  readonly #yieldIfDue = timeSlices();
  readonly #trustedNamespaces: readonly string[];
  #spentMax = 0;

  constructor(documents: readonly ResourceDocument[], mesh: MeshSettings) {
    const declared = declaredMeshOf(documents);
    this.#declared = declared;
    this.#mesh = mesh;
    this.#trustedNamespaces = trustedNamespacesIn(declared.sources.KubernetesCluster);
    this.#targets = new TestTargets(declared, documents, mesh);
  }

  /** A test fails if it exceeds its namespace's WORK_MAX, or `workMax` for all namespaces. */
  async run(
    tests: readonly ResourceDocument[],
    workMax = Number.POSITIVE_INFINITY,
  ): Promise<TestFailure[]> {
    const failures: TestFailure[][] = [];
    for (const some of Map.groupBy(tests, ({ metadata }) => metadata.namespace).values()) {
      this.#spentMax = Math.min(workMax, this.spent + WORK_MAX);
      for (const test of some) failures.push(await this.#runTest(test));
    }
    return failures.flat();
  }

  async #runTest(test: ResourceDocument): Promise<TestFailure[]> {
    const [document, { namespace }] = [titleOf(test), test.metadata];
    const failures: TestFailure[] = [];
    for (const [i, one] of specOf(test, "PolicyTest").cases.entries()) {
      const fail = (subject: string, text: string): void => {
        const [path, reason] = [
          `spec.cases[${i}]`,
          `expects ${one.expect} from ${one.from} to ${one.to}, but ${text}`,
        ];
        // A test must not block the disconnection of a partner, even one with its namespace's name.
        const [owner, name] = clientOf(one, namespace);
        const isForeign = subject === "from" && (owner !== namespace || name.includes("/"));
        failures.push({
          problem: { document, path, reason, severity: "error" },
          key: `${document} ${i} ${subject}`,
          namespace,
          cause: isForeign ? "foreign_client" : subject === "work" ? "work" : "case",
        });
      };
      await this.#runCase(one, namespace, fail);
      if (this.spent <= this.#spentMax) continue;
      fail("work", "the tests are too expensive to run: remove cases, or shorten the policies");
      break;
    }
    return failures;
  }

  async #runCase(
    one: PolicyTestCase,
    namespace: string,
    fail: (subject: string, text: string) => void,
  ): Promise<void> {
    const all = this.#declared.workloadsIn(namespace);
    const clients = this.#declared.workloadsIn(clientOf(one, namespace)[0]);
    const scanned = all.length + clients.length;
    if (!(await this.#spend(1 + scanned / 100))) return;
    const from = this.#identityOf(one, namespace, clients);
    const behind = all.filter((workload) => serviceOf(workload, one.to) !== undefined);
    const targets = behind.length > 0 ? behind : all.filter(({ name }) => name === one.to);
    if (!from.ok || targets.length === 0) this.spent += 10 + scanned; // for the suggestion
    if (!from.ok) return fail("from", from.error);
    if (targets.length === 0) {
      const names = all.flatMap(({ name, backs }) => [name, ...backs.map((it) => it.name)]);
      return fail("to", undeclared(namespace, "service or workload", one.to, names));
    }
    for (const workload of targets) {
      const target = this.#targets.compile(workload);
      if (!(await this.#spend(target.work * (1 + Object.keys(one.headers ?? {}).length / 10))))
        return;
      const text = mismatchOf(one, from.value, workload, target);
      if (text !== undefined) fail(workload.title, text);
    }
  }

  async #spend(units: number): Promise<boolean> {
    await this.#yieldIfDue();
    this.spent += units;
    return this.spent <= this.#spentMax;
  }

  #identityOf(
    one: PolicyTestCase,
    own: string,
    all: readonly DeclaredWorkload[],
  ): Result<Client, string> {
    if (one.from === PLAINTEXT) return ok({ from: PLAINTEXT });
    const [namespace, name] = clientOf(one, own);
    const found =
      all.find((it) => it.name === name) ?? all.find(({ spec }) => spec.serviceAccount === name);
    const isPod =
      found === undefined && one.from.includes("/") && this.#trustedNamespaces.includes(namespace);
    const ofPartner = found === undefined ? this.#partnerClient(one.from) : undefined;
    if (ofPartner !== undefined) return ofPartner;
    if (found === undefined && !isPod)
      return err(
        undeclared(
          namespace,
          "workload or service account",
          name,
          all.map((it) => it.name),
        ),
      );
    const serviceAccount = found?.spec.serviceAccount ?? name;
    const from = spiffeIdOf({ trustDomain: this.#mesh.trustDomain, namespace, serviceAccount });
    return ok(isPod ? { from, trustedNamespaces: [namespace] } : { from });
  }

  /** Undefined: the text is no identity of another trust domain. */
  #partnerClient(text: string): Result<Client, string> | undefined {
    const partners = this.#declared.sources.TrustDomain.map(({ name, spec }) => ({
      name,
      hasAgents: Boolean(spec.servers),
    }));
    const from = foreignIdentityIn(text, { trustDomain: this.#mesh.trustDomain, partners });
    if (from === undefined) return undefined;
    const domain = trustDomainOf(from);
    return partners.some(({ name }) => name === domain)
      ? ok({ from, partners })
      : err(`${domain} is no partner: correct the name, or connect it first`);
  }
}

/** The canonical host of the service, if the workload backs it. */
const serviceOf = ({ backs, namespace }: DeclaredWorkload, name: string): string | undefined =>
  backs
    .flatMap(({ hosts }) => hosts)
    .find((host) => host === name || host === `${name}.${namespace}.mesh`);

function undeclared(namespace: string, noun: string, name: string, known: string[]): string {
  const near = suggest(name, known);
  return `namespace ${namespace} declares no ${noun} named ${name}${near === undefined ? "" : `; did you mean ${near}?`}`;
}

/** The reason why the case fails for this workload. Undefined: it passes. */
function mismatchOf(
  { expect, assume = [], to, headers, sni, address, ...request }: PolicyTestCase,
  { from, ...known }: Client,
  workload: DeclaredWorkload,
  target: TestTarget,
): string | undefined {
  const { name, spec, serves } = workload;
  if (spec.process.agent && !serves.some(({ port }) => port === request.port))
    return `the gateway ${name} needs the \`port\` of one of its listeners`;
  if (expect === "DENY" && address === undefined && target.allowsAddresses)
    return `an ALLOW policy of ${name} matches on client addresses: give the case an \`address\``;
  const service = serviceOf(workload, to);
  const directory = { ...target.directory, ...known };
  const query = {
    ...request,
    from,
    to: service ?? name,
    headers: headers && Object.entries(headers),
    serverName: sni,
    address: address ?? DEFAULT_ADDRESS,
  };
  let unknown: string | undefined;
  const explained = explainQuery(directory, query, (called, input) => {
    if (expect === "DENY") return;
    const { login, provider } = furtherChecks(called, input);
    if (login && !assume.includes("LOGIN"))
      unknown = `OIDCAuthentication ${login.name} requires a login at workload ${name}: add LOGIN to the case's \`assume\` if the client has one`;
    else if (provider && !assume.includes("EXT_AUTHZ"))
      unknown = `the ext_authz provider ${provider.name} decides at workload ${name}: add EXT_AUTHZ to the case's \`assume\` if it allows the request`;
  });
  if (!explained.ok) return explained.error.message;
  const { verdict, reason } = explained.value.results[0]?.explanation ?? {};
  const wanted = expect === "ALLOW" ? "allowed" : "denied";
  return verdict === wanted ? unknown : `it is ${verdict} at workload ${name}: ${reason}`;
}

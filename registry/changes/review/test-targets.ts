// Compiles the destination of a PolicyTest's case as an agent would, on a host of its own.

import { typeOf } from "#agent/api/kinds.ts";
import { readTrustDomain, targetingOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { CatalogService, MeshSettings } from "#agent/api/session/session.ts";
import type { AuthorizationRule } from "#agent/policy/authorization-rules.ts";
import { compileWorkloadsOf } from "#agent/policy/compile/compile.ts";
import { PortAllocator, SlotAllocator } from "#agent/policy/compile/inputs/allocators.ts";
import { policyScopeOf } from "#agent/policy/compile/workloads/policy-targets.ts";
import type { Directory } from "#agent/policy/explain/directory.ts";
import { HostResolver } from "#agent/policy/match/hosts.ts";
import { SLOTS_MAX } from "#registry/changes/compile-hosts.ts";
import { isRoute, policiesOf } from "#registry/model/document-index.ts";
import {
  affectsAccess,
  configuresGateways,
  type DeclaredMesh,
  type DeclaredWorkload,
} from "./declared-mesh.ts";

const HOST = "test";
/** Without an address, the app would count as bound to loopback. From TEST-NET-2 (RFC 5737). */
const ADDRESS = "198.51.100.1";
const POSITION = { epoch: 0, version: 0 };
const WORK_PER_CASE = 10;
const RULES_PER_WORK = 8;
const POLICY_CHARS_PER_WORK = 100;

export interface TestTarget {
  /** A mesh with only this workload. */
  readonly directory: Directory;
  /** An ALLOW policy depends on the client's address. */
  readonly allowsAddresses: boolean;
  /** The cost of one case, in the units of WORK_MAX. */
  readonly work: number;
}

export class TestTargets {
  readonly #documents: readonly ResourceDocument[];
  /** They select the Gateway whose policies apply to a host. */
  readonly #routes: readonly ResourceDocument[];
  readonly #mesh: MeshSettings;
  readonly #providers: readonly CatalogService[];
  readonly #compiled = new Map<DeclaredWorkload, TestTarget>();

  constructor(
    { documents, sources }: DeclaredMesh,
    all: readonly ResourceDocument[],
    mesh: MeshSettings,
  ) {
    this.#routes = sources.KubernetesGateway.length === 0 ? [] : all.filter(isRoute);
    this.#documents = [...documents, ...policiesOf(all)].filter(
      (one) => one.kind !== "Workload" && affectsAccess(one),
    );
    this.#mesh = mesh;
    this.#providers = providerServices(sources, mesh.rootNamespace);
  }

  compile(declared: DeclaredWorkload): TestTarget {
    return this.#compiled.getOrInsertComputed(declared, () => this.#compile(declared));
  }

  #compile(declared: DeclaredWorkload): TestTarget {
    const { name, namespace, labels, spec, backs } = declared;
    const own = {
      ...typeOf("Workload"),
      metadata: { name, namespace, labels },
      spec: { ...spec, hosts: [HOST] },
    };
    const resources = [own, ...this.#documents.filter((one) => this.#concerns(one, declared))];
    const { workloads, services, gateways, pathNormalization } = compileWorkloadsOf({
      ...POSITION,
      mesh: this.#mesh,
      host: { name: HOST, addresses: [ADDRESS] },
      resources: declared.serves.length > 0 ? [...resources, ...this.#routes] : resources,
      services: this.#providers,
      endpoints: new Map(),
      slots: new SlotAllocator(0, SLOTS_MAX).draft(),
      ports: new PortAllocator().draft(),
    });
    const [workload] = workloads;
    const hosts = [...new Set(backs.flatMap((one) => one.hosts))];
    const directory: Directory = {
      ...POSITION,
      trustDomain: this.#mesh.trustDomain,
      workloads: workloads.map(({ identity }) => ({ name, namespace, identity, hosts: [HOST] })),
      services: hosts.map((host) => ({
        host,
        namespace,
        name: host.replace(`.${namespace}.mesh`, ""),
      })),
      hosts: [],
      backing: () => new Set([`${namespace}/${name}`]),
      gatewaysBetween: () => [],
      compiled: () => workload && { workload, services, gateways, pathNormalization },
    };
    const { allow = [], deny = [], dryRun } = workload?.authorization ?? {};
    const ruleCount = [...allow, ...(dryRun?.deny ?? deny)].flatMap(({ rules }) => rules).length;
    return {
      directory,
      allowsAddresses: allow.some(({ rules }) => rules.some(usesAddress)),
      work:
        WORK_PER_CASE +
        ruleCount / RULES_PER_WORK +
        JSON.stringify(resources.map((one) => one.kind === "TrustDomain" || one.spec)).length /
          POLICY_CHARS_PER_WORK,
    };
  }

  #concerns(document: ResourceDocument, workload: DeclaredWorkload): boolean {
    const {
      kind,
      metadata: { name, namespace },
    } = document;
    if (kind === "MeshConfig") return true;
    if (kind === "TrustDomain")
      return (readTrustDomain(document).exports ?? []).some((one) =>
        one.endsWith(`.${workload.namespace}`),
      );
    if (kind === "ServiceEntry")
      return namespace === workload.namespace && workload.backs.some((one) => one.name === name);
    if (configuresGateways(document)) return workload.serves.length > 0;
    const policy = { namespace, spec: targetingOf(document) };
    return policyScopeOf(policy, workload, this.#mesh.rootNamespace) !== undefined;
  }
}

/** A test assumes that the services of ext_authz providers exist, because a source may supply them. */
function providerServices({ MeshConfig }: DeclaredMesh["sources"], root: string): CatalogService[] {
  const providers = (MeshConfig[0]?.spec.extensionProviders ?? []).flatMap(
    (one) => one.envoyExtAuthzGrpc ?? one.envoyExtAuthzHttp ?? [],
  );
  const ports = providers.map(({ port }) => ({ port: Number(port), name: "", protocol: "GRPC" }));
  return providers.map(({ service }) => {
    const [name = "", namespace = root] = service.split("/").reverse();
    const host = new HostResolver([]).resolve(name, namespace);
    return { host, name, namespace, vip4: "240.0.0.1", vip6: "", ports };
  });
}

const usesAddress = ({ from, when }: AuthorizationRule): boolean =>
  from.some(
    (one) => one.ipBlocks ?? one.notIpBlocks ?? one.remoteIpBlocks ?? one.notRemoteIpBlocks,
  ) || when.some(({ key }) => key.is === "source.ip" || key.is === "remote.ip");

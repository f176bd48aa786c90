// Reads config entries, intentions, the default verdict and the sidecars from a running Consul. A
// partial list could lack a deny, so any failed or filtered response aborts the import.
// https://developer.hashicorp.com/consul/api-docs/config
import { INPUT_BYTES_MAX } from "#agent/api/input-limits.ts";
import { isMapping } from "#agent/api/schema/document.ts";
import { messageOf } from "#agent/base/errors.ts";
import { forEachConcurrently } from "#agent/base/for-each-concurrently.ts";
import {
  CONSUL_VARIABLES,
  type ConsulAccess,
  consulAccessOf,
  type Environment,
} from "#agent/io/consul/access.ts";
import { readConsulTls, readConsulToken } from "#agent/io/consul/credentials.ts";
import { responseFailure } from "#agent/io/consul/failure.ts";
import { ConsulHttp, type ConsulResponse } from "#agent/io/consul/http.ts";
import { CommandFailure, usage } from "#cli/base/failure.ts";
import { KINDS } from "./consul/entries.ts";
import { Fields } from "./consul/fields.ts";
import type { ConsulInput, Registered, Upstream, Verdict } from "./consul/input.ts";
import { mayRefuse } from "./defaults.ts";
import type { Loss } from "./losses.ts";
import { loseRegistration } from "./sidecars.ts";

const SERVICES_MAX = 20_000;
/** A server without a leader responds only after 7 s. */
const RESPONSE_TIMEOUT_MS = 30_000;
const REQUESTS_AT_ONCE = 8;
/** Ids of the policies global-management and builtin/global-read-only. */
const SEES_ALL = /^00000000-0000-0000-0000-00000000000[12]$/;
const UNKNOWN_KIND = /invalid config entry kind|enterprise[- ](?:only )?feature/i;
const RIGHTS =
  'set CONSUL_HTTP_TOKEN to a token with `service_prefix "" { policy = "read" intentions = "read" }`, `node_prefix "" { policy = "read" }`, `agent_prefix "" { policy = "read" }` and `operator = "read"`';

interface ReadOptions {
  readonly env: Environment;
  readonly datacenter?: string | undefined;
  readonly defaultVerdict?: Verdict | undefined;
}

/** Sends only GET requests. Throws a CommandFailure or a ConsulFailure, with a remedy. */
export async function readConsul(options: ReadOptions): Promise<ConsulInput> {
  const { CONSUL_NAMESPACE: namespace, CONSUL_PARTITION: partition } = options.env;
  const api = new Api(accessOf(options.env), { dc: options.datacenter, ns: namespace, partition });
  return { ...(await readInput(api, options).finally(() => api.close())), namespace, partition };
}

function accessOf(env: Environment): ConsulAccess {
  try {
    return consulAccessOf(env);
  } catch (cause) {
    throw usage(messageOf(cause));
  }
}

async function readInput(api: Api, options: ReadOptions): Promise<ConsulInput> {
  const agent = await api.optional("/v1/agent/self");
  const config = agent.child("Config");
  const losses = await checkToken(api, config.text("Version"));
  const isEnterprise = /ent/.test(config.text("Version") + config.text("VersionMetadata"));
  const entries: unknown[] = [];
  for (const kind of KINDS) {
    // Intentions for all namespaces live in the namespace `*`.
    const where = kind === "service-intentions" && isEnterprise ? { ns: "*" } : {};
    for (const entry of await api.list(`/v1/config/${kind}`, where)) entries.push(entry);
  }
  // Since 1.9 both endpoints list the same intentions.
  const isLegacy = !entries.some((one) => isMapping(one) && one["Kind"] === "service-intentions");
  const legacy = isLegacy ? await api.list("/v1/connect/intentions") : [];
  const isLocal = [undefined, config.text("Datacenter")].includes(options.datacenter);
  const all = [...entries, ...legacy];
  const configured = isLocal ? configuredVerdict(agent.child("DebugConfig")) : undefined;
  const found = (await isDeniedByDefault(api, all)) ? "deny" : configured;
  return {
    entries: all.map((value) => ({ value })),
    defaultVerdict: settle(found, options.defaultVerdict),
    datacenter: options.datacenter ?? (config.text("Datacenter") || undefined),
    catalog: await readCatalog(api, losses),
    losses,
  };
}

type Query = Readonly<Record<string, string | undefined>>;

class Api {
  readonly #url: string;
  readonly #http: ConsulHttp;
  readonly #where: Query;

  constructor(access: ConsulAccess, where: Query) {
    // Read once, because a file may be a pipe.
    const credentials = { token: readConsulToken(access), tls: readConsulTls(access) };
    this.#url = access.url;
    this.#http = new ConsulHttp({
      ...access,
      names: CONSUL_VARIABLES,
      credentials: () => credentials,
    });
    this.#where = where;
  }

  send(path: string): Promise<ConsulResponse> {
    return this.#http.send({ path }, { timeoutMs: RESPONSE_TIMEOUT_MS, bytesMax: INPUT_BYTES_MAX });
  }

  close(): void {
    this.#http.close();
  }

  /** Returns empty fields if the token may not read the path. */
  async optional(path: string): Promise<Fields> {
    const response = await this.send(path);
    return this.fields(path, response.status === 403 ? {} : this.parse(path, response));
  }

  async read(path: string, query: Query = {}): Promise<unknown> {
    return this.parse(path, await this.#get(path, query));
  }

  /** Returns an empty list for a kind of config entry that this Consul does not support. */
  async list(path: string, query: Query = {}): Promise<readonly unknown[]> {
    const response = await this.#get(path, query);
    if (response.status >= 400 && UNKNOWN_KIND.test(response.text) && !path.endsWith("-defaults"))
      return [];
    const found = this.parse(path, response) ?? [];
    if (Array.isArray(found)) return found;
    throw this.#unexpected(`${path} with no list`);
  }

  fields(path: string, value: unknown): Fields {
    return new Fields(value, { location: this.#url, entry: path, losses: [] });
  }

  parse(path: string, response: ConsulResponse): unknown {
    const { status, text, headers } = response;
    const at = `Consul at ${this.#url}`;
    // Consul sends this since 1.11, and only to a request with a token.
    if (headers["x-consul-results-filtered-by-acls"] === "true")
      throw new CommandFailure(`${at} hides a part of ${path} from the token`, RIGHTS);
    if (status !== 200)
      throw responseFailure(response, { action: `read ${path}`, whenDenied: RIGHTS });
    try {
      return JSON.parse(text);
    } catch {
      throw this.#unexpected(`${path} with no JSON`);
    }
  }

  #get(path: string, query: Query): Promise<ConsulResponse> {
    const pairs = Object.entries({ ...this.#where, ...query }).flatMap(([name, value]) =>
      value ? [`&${name}=${encodeURIComponent(value)}`] : [],
    );
    return this.send(`${path}?consistent${pairs.join("")}`);
  }

  #unexpected(description: string): CommandFailure {
    return new CommandFailure(
      `Consul at ${this.#url} answered ${description.trim()}`,
      "check that this is Consul's HTTP API and that the cluster has a leader; nothing was imported",
    );
  }
}

/** Before 1.11, Consul filters lists by ACL without signalling it to the client. */
async function checkToken(api: Api, version: string): Promise<Loss[]> {
  const path = "/v1/acl/token/self";
  const response = await api.send(path);
  if (response.status === 401 && /ACL support disabled/.test(response.text)) return [];
  if (response.attempt.token === undefined && [200, 403].includes(response.status))
    throw new CommandFailure("Consul has ACLs, and hides entries from anonymous clients", RIGHTS);
  const policies = api.fields(path, api.parse(path, response)).children("Policies");
  const [major = 0, minor = 0] = version.split(".").map(Number);
  const signalsFiltering = major > 1 || minor >= 11;
  if (signalsFiltering || policies.some((one) => SEES_ALL.test(one.text("ID")))) return [];
  const reason =
    "this Consul may hide intentions from the token without notice, so a deny could be missing";
  const hint = "import with a token of the policy global-management";
  return [{ effect: "opens", entry: "ACL token", path: "", reason, hint }];
}

function configuredVerdict(config: Fields): Verdict | undefined {
  const own = config.text("DefaultIntentionPolicy");
  if (own === "" && config.take("ACLsEnabled") === false) return "allow";
  const verdict =
    own ||
    config.text("ACLDefaultPolicy") ||
    config.child("ACLResolverSettings").text("ACLDefaultPolicy");
  return verdict === "allow" || verdict === "deny" ? verdict : undefined;
}

/**
 * Queries the servers for a pair that no intention names, because a Consul client agent's default
 * may differ from theirs.
 */
async function isDeniedByDefault(api: Api, entries: readonly unknown[]): Promise<boolean> {
  const path = "/v1/connect/intentions/check";
  const hasCatchAll = entries.some((value) => {
    const entry = api.fields(path, value);
    if (entry.text("DestinationName") === "*") return entry.text("SourceName") === "*";
    const isForAll = entry.text("Kind") === "service-intentions" && entry.text("Name") === "*";
    return isForAll && entry.children("Sources").some((one) => one.text("Name") === "*");
  });
  if (hasCatchAll) return false;
  const pair = { source: "ironmesh-import-probe-a", destination: "ironmesh-import-probe-b" };
  return !api.fields(path, await api.read(path, pair)).flag("Allowed");
}

function settle(found: Verdict | undefined, given: Verdict | undefined): Verdict {
  if (found === "deny" && given === "allow")
    throw new CommandFailure(
      "--default-policy is allow, but this Consul denies by default",
      "omit the option",
    );
  const verdict = given ?? found;
  if (verdict !== undefined) return verdict;
  throw new CommandFailure(
    "cannot read Consul's default policy for intentions",
    "give --default-policy allow or deny, or use an agent of that datacenter and a token with `agent:read`",
  );
}

async function readCatalog(api: Api, losses: Loss[]): Promise<ReadonlyMap<string, Registered>> {
  const listed = await api.read("/v1/catalog/services");
  const names = Object.keys(isMapping(listed) ? listed : {});
  if (names.length > SERVICES_MAX)
    throw new CommandFailure(`Consul has more than ${SERVICES_MAX} services`, "import files (-f)");
  const found = new Map<string, Registered>();
  await forEachConcurrently(REQUESTS_AT_ONCE, names.reverse(), async (name) => {
    const path = `/v1/catalog/service/${encodeURIComponent(name)}`;
    for (const value of await api.list(path))
      addInstance(found, new Fields(value, { location: undefined, entry: path, losses }));
  });
  return found;
}

function addInstance(found: Map<string, Registered>, instance: Fields): void {
  const kind = instance.text("ServiceKind");
  const isProxy = kind === "connect-proxy";
  const proxy = instance.child("ServiceProxy");
  const name = isProxy ? proxy.text("DestinationServiceName") : instance.text("ServiceName");
  const own = proxy.children("Upstreams").map((one) => upstreamOf(one, instance));
  instance.origin.entry = `${isProxy ? "sidecar" : kind}/${name}`;
  if (kind !== "") loseRegistration(instance);
  if (!isProxy && kind !== "") return;
  const {
    ports = [],
    isMeshed = false,
    isProtected = false,
    upstreams = [],
  } = found.get(name) ?? {};
  const named = instance.children("ServicePorts").map((port) => port.number("Port"));
  const listed = isProxy ? [] : [instance.number("ServicePort"), ...named];
  const all = [...upstreams, ...own];
  found.set(name, {
    ports: [...new Set([...ports, ...listed])].filter((port) => port !== 0),
    isMeshed: isMeshed || isProxy || instance.child("ServiceConnect").flag("Native"),
    isProtected:
      isProtected ||
      proxy.child("Config").has("envoy_public_listener_json") ||
      proxy.children("EnvoyExtensions").some(mayRefuse),
    upstreams: [...new Map(all.map((one) => [JSON.stringify(one), one])).values()],
  });
}

function upstreamOf(upstream: Fields, instance: Fields): Upstream {
  const isOther = (field: string, own: string): boolean =>
    !["", instance.text(own) || "default"].includes(upstream.text(field));
  // A list instead of `||`, so that every field is marked as read.
  const differences = [
    upstream.text("DestinationPeer") !== "",
    isOther("Datacenter", "Datacenter"),
    isOther("DestinationNamespace", "Namespace"),
    isOther("DestinationPartition", "Partition"),
  ];
  return {
    name: upstream.text("DestinationName"),
    localPort: upstream.number("LocalBindPort"),
    isQuery: upstream.text("DestinationType") === "prepared_query",
    isRemote: differences.includes(true),
  };
}

// Generates docs/reference/resources.md from the schemas, so that the reference matches the validation.
// test/docs/write-resource-docs.ts writes the file.
import * as z from "zod";
import { KIND_NAMES, KINDS, type Kind } from "./kinds.ts";
import { SPEC_SCHEMAS } from "./parse-resource.ts";

/** The description of each kind, and its example file in docs/examples. */
const ABOUT: Readonly<Record<Kind, { readonly prose: string; readonly example?: string }>> = {
  Workload: {
    prose:
      "Processes on hosts of the mesh: who they are and which services they back. Labels that subsets and selectors choose by (`app`, `version`) stand in `metadata.labels`. Only declared ports are reachable over the mesh.",
    example: "workloads.yaml",
  },
  VirtualService: {
    prose:
      "Where requests for a host go: matched, split by weight, rewritten, retried, timed out. The caller's agent does it. With several VirtualServices for one host the oldest holds (then the first by name), and the others are warned about.",
    example: "canary.yaml",
  },
  DestinationRule: {
    prose:
      "Subsets of a service, and how its endpoints are balanced, limited and ejected. The caller's agent does it. Rules for one host and namespace are merged: subsets add up, the first traffic policy stays.",
    example: "canary.yaml",
  },
  Gateway: {
    prose:
      "Ports on which hosts at the edge take clients from outside. A host is at the edge when a Workload with `process: {agent: true}` runs there and the selector names its labels; several hosts can serve one Gateway. VirtualServices that name it in `gateways` say where the requests go. The AuthorizationPolicies, RequestAuthentications and limits that hold for that Workload hold for its clients.",
    example: "gateway.yaml",
  },
  ServiceEntry: {
    prose: "A service that no Workload backs: a database outside, an API on the internet.",
    example: "outside-tls.yaml",
  },
  WorkloadEntry: {
    prose: "A machine without an agent, to be picked by the labels of a ServiceEntry.",
  },
  WorkloadGroup: {
    prose:
      "Machines that run one app. Each host that may hold the group's service account (`meshctl token create --host HOST --service-account NAMESPACE/ACCOUNT`) is a member: its programs are the workload, as with a Workload of `process: {others: true}`. ServiceEntries pick the members by their labels. A host on which a Workload has that account is none, and one that could be in several groups is in the oldest.",
    example: "workload-group.yaml",
  },
  Sidecar: {
    prose:
      "What workloads see of the mesh, and what becomes of their other calls. The caller's agent does it. It keeps honest programs to a list; who may call a service says its AuthorizationPolicy.",
    example: "sidecar.yaml",
  },
  ProxyConfig: {
    prose:
      "How many threads carry the traffic of workloads. The one that selects a workload holds, then its namespace's, then that of the root namespace `istio-system`.",
  },
  PeerAuthentication: {
    prose:
      "Whether callers must use mTLS. The most specific one holds: port, then selector, then namespace, then root namespace `istio-system`. Default PERMISSIVE.",
    example: "strict-mtls.yaml",
  },
  RequestAuthentication: {
    prose:
      "Whose tokens (JWT) name the end user of a request; enforced by the agent of the host that is called, on HTTP requests. A request without a token passes: an AuthorizationPolicy says who needs one. An invalid token gets 401 with `www-authenticate`, one for another audience 403. CORS preflights pass. One in the root namespace `istio-system` holds in all namespaces.",
    example: "end-users.yaml",
  },
  AuthorizationPolicy: {
    prose:
      "Who may do what with a workload; enforced by the agent of the host that is called. One in the root namespace `istio-system` holds in all namespaces. A refused HTTP request gets 403 with the policy's name, a refused TCP connection is closed.",
    example: "authorize-reviews.yaml",
  },
  Telemetry: {
    prose:
      "What agents report about the traffic of workloads. Up to three apply, and each overrides the one before. These are the one in the root namespace `istio-system`, the one of the workload's namespace, and the one that selects it. Of several on one level the oldest applies. See docs/tasks/tracing.md.",
    example: "tracing.yaml",
  },
  RateLimit: {
    prose:
      "How many requests a workload takes. Counted and enforced by the agent of the host that is called, for that host alone and over all its threads: a service on three hosts takes three times as much. A request beyond it gets 429 with `retry-after` and `x-ratelimit-limit`, `-remaining`, `-reset`; flag RL in log and metrics. Looked at after authorization, so what is refused counts nothing. Opaque TCP is not limited. One in the root namespace `istio-system` holds in all namespaces.",
    example: "rate-limit.yaml",
  },
  ConcurrencyLimit: {
    prose:
      "How many requests a workload answers at once, and whose are next when there are more. Enforced by the agent of the host that is called. While there is room everybody is let in. When there is none, requests wait, and the caller with the fewest under way for its weight is next: one that sends 50 times its share only makes its own queue longer. What cannot be served in time gets 429 with `retry-after`; flag RL. Callers are told apart by identity, those without one by address. Looked at last, so what policies and RateLimits refuse takes no place. Opaque TCP is not limited. The most specific one holds: selector, namespace, root namespace `istio-system`.",
    example: "concurrency-limit.yaml",
  },
  Rollout: {
    prose:
      "Moves requests from one version of a service to the next, step by step, and back at once if the new one fails more or is slower. It holds for HTTP routes that lead to `from`, or to its service as a whole; their own weights between the two versions do not count meanwhile. Routes that lead to `to` alone stay. `meshctl rollout` shows, pauses, promotes and aborts it.",
    example: "rollout.yaml",
  },
  MeshConfig: {
    prose:
      "What holds for the whole mesh. There is one: `metadata: { name: mesh, namespace: istio-system }`. Its fields are those of Istio's MeshConfig, which stands in the ConfigMap `istio` there. Its annotation `ironmesh.dev/trace-url`, such as `https://jaeger.example/trace/{traceId}`, links recorded requests on the page to their traces.",
    example: "mesh-config.yaml",
  },
  TaskWorkload: {
    prose:
      "Gives tasks of Mesos or Nomad an identity. The server makes a Workload for each selected task, on the host that runs it, if that host may hold the account. Of several TaskWorkloads that select a task, the oldest holds. See docs/tasks/platforms.md.",
    example: "task-workload.yaml",
  },
  KubernetesGateway: {
    prose:
      "The same as Istio's Gateway, as Kubernetes' Gateway API writes it; HTTPRoutes say where the requests go. Every Workload with `process: {agent: true}` serves it. One whose label `gateway.networking.k8s.io/gateway-name` names a Gateway serves that one of its namespace alone. `meshctl` knows it as `gtw`.",
    example: "gateway-api.yaml",
  },
  GatewayClass: {
    prose:
      "Says whose Gateways of that class are. There need be none: a Gateway whose class nobody describes is served.",
  },
  HTTPRoute: {
    prose:
      "Where requests go that come to a Gateway of the Gateway API, or to a Service from within the mesh. A VirtualService for the same Service holds in its place. What is attached to nothing is told when it is applied.",
    example: "gateway-api.yaml",
  },
  GRPCRoute: {
    prose:
      "Where gRPC calls go that come to a Gateway of the Gateway API, or to a Service from within the mesh, by service and method. Where a host has HTTPRoutes too, gRPC calls meet the GRPCRoutes first, and other requests skip them.",
  },
  TCPRoute: {
    prose:
      "Where connections go that come to a listener of protocol TCP, or of TLS that the agent ends, or to a Service from within the mesh. Of several for one listener the oldest holds.",
  },
  TLSRoute: {
    prose:
      "Where TLS connections go, by the server name that the client asks for: at a listener of protocol TLS, whether the agent ends the TLS or not, or at a Service's ports of protocol TLS or HTTPS within the mesh. There a name that no TLSRoute has is refused.",
  },
  UDPRoute: {
    prose:
      "Where datagrams go that come to a listener of protocol UDP: to UDP ports of services. Datagrams of one client address and port go to one backend until 60 s pass without any. Of several routes for one listener the oldest holds.",
  },
  BackendTLSPolicy: {
    prose:
      "Has Gateways of the Gateway API call a service by TLS, where their routes lead to it. Callers within the mesh, and Istio's Gateways, go by DestinationRules. One with `tls` for the same service holds in the policy's place.",
    example: "backend-tls-policy.yaml",
  },
  ListenerSet: {
    prose:
      "Adds listeners to a Gateway of the Gateway API, so that each team keeps its own. The Gateway says in `allowedListeners` whose. `XListenerSet` of `gateway.networking.x-k8s.io/v1alpha1` is kept as a ListenerSet.",
    example: "listener-set.yaml",
  },
  ReferenceGrant: {
    prose:
      "Lets routes of other namespaces lead to Services of this one, and Gateways of others use its certificates. Certificates are known by their names alone, which are the same in every namespace.",
  },
};

/** The subset of z.toJSONSchema's output that is used here. */
interface Shape {
  readonly type?: string;
  readonly description?: string;
  readonly enum?: readonly unknown[];
  readonly properties?: Readonly<Record<string, Shape>>;
  readonly required?: readonly string[];
  readonly items?: Shape;
  readonly additionalProperties?: Shape;
  readonly notYet?: Readonly<Record<string, string>>;
  readonly named?: string;
}

interface Row {
  readonly path: string;
  readonly type: string;
  readonly prose: string;
}

interface FieldTable {
  readonly rows: Row[];
  readonly refused: string[];
}

/** Returns the whole Markdown file. */
export function resourceDocs(): string {
  const shared = new Map<string, Shape>();
  const kinds = [...KIND_NAMES].sort((a) => (a === "Workload" ? -1 : 0));
  const sections = kinds.map((kind) => section(kind, shared));
  const shapes = sharedShapes(shared);
  return `${[HEAD, ...sections, "## Shapes used in several places", ...shapes].join("\n\n")}\n`;
}

const HEAD = `# Resources

Generated from the schemas in \`agent/api\` by \`npm run docs\`; do not edit.

Every resource has \`apiVersion\`, \`kind\`, \`metadata\` (\`name\`, \`namespace\`, default \`default\`, \`labels\`, \`annotations\`) and \`spec\`.
Field names and meanings are Istio's, so files written for Istio work as they are. A field that is not known, or not
supported yet, is refused by name with its file and line; Kubernetes' own kinds in the same file (\`apps/v1\` Deployment, \`v1\` Service)
are skipped with a warning. Durations are written \`1.5s\`, \`250ms\`, \`1h30m\`.`;

function section(kind: Kind, shared: Map<string, Shape>): string {
  const { group, versions, documentKind: called = kind } = KINDS[kind];
  const title = called === kind ? kind : `${called} of ${group}`;
  const { prose, example } = ABOUT[kind];
  const schema = SPEC_SCHEMAS[kind];
  const shape: Shape = z.toJSONSchema(schema, {
    io: "input",
    unrepresentable: "any",
    reused: "inline",
  }) as Shape;
  const exampleLink =
    example === undefined ? "" : ` Example: [${example}](../examples/${example}).`;
  const served = versions.map((v) => `\`${group}/${v}\``).join(", ");
  return [`## ${title}`, `${served}. ${prose}${exampleLink}`, tableText(read(shape, shared))].join(
    "\n\n",
  );
}

function sharedShapes(shared: Map<string, Shape>): string[] {
  const texts: string[] = [];
  // Reading a shape may add more shapes. A Map iterator also visits entries added during the
  // iteration.
  for (const [name, shape] of shared) texts.push(`### ${name}`, tableText(read(shape, shared)));
  return texts;
}

function read(shape: Shape, shared: Map<string, Shape>): FieldTable {
  const sheet: FieldTable = { rows: [], refused: [] };
  readFields(shape, "", shared, sheet);
  return sheet;
}

function readFields(
  shape: Shape,
  prefix: string,
  shared: Map<string, Shape>,
  sheet: FieldTable,
): void {
  for (const [name, field] of Object.entries(shape.properties ?? {})) {
    const isRequired = shape.required?.includes(name) ?? false;
    const { inner, suffix, text } = typeOf(field, shared);
    sheet.rows.push({
      path: `${prefix}${name}`,
      type: `${text}${isRequired ? ", required" : ""}`,
      prose: field.description ?? inner.description ?? "",
    });
    if (inner.named === undefined) readFields(inner, `${prefix}${name}${suffix}.`, shared, sheet);
  }
  for (const [name, instead] of Object.entries(shape.notYet ?? {}))
    sheet.refused.push(`\`${prefix}${name}\`${instead && ` (${instead})`}`);
}

function typeOf(
  field: Shape,
  shared: Map<string, Shape>,
): { inner: Shape; suffix: string; text: string } {
  const wrapped = (inside: Shape, mark: string, word: string) => {
    const found = typeOf(inside, shared);
    return { inner: found.inner, suffix: `${mark}${found.suffix}`, text: `${word} ${found.text}` };
  };
  if (field.items !== undefined) return wrapped(field.items, "[]", "list of");
  if (field.type === "object" && field.properties === undefined && field.additionalProperties)
    return wrapped(field.additionalProperties, ".NAME", "map of");
  if (field.named !== undefined) {
    if (!shared.has(field.named)) shared.set(field.named, field);
    return { inner: field, suffix: "", text: `[${field.named}](#${field.named.toLowerCase()})` };
  }
  return { inner: field, suffix: "", text: plainType(field) };
}

function plainType(field: Shape): string {
  if (field.enum !== undefined) return field.enum.map((v) => `\`${String(v)}\``).join(" or ");
  if (field.type === "string") return "text";
  if (field.type === "integer") return "whole number";
  return field.type ?? "any";
}

function tableText({ rows, refused }: FieldTable): string {
  const table = [
    "| field | type | what it does |",
    "| --- | --- | --- |",
    ...rows.map(({ path, type, prose }) => `| \`${path}\` | ${cell(type)} | ${cell(prose)} |`),
  ].join("\n");
  return refused.length === 0
    ? table
    : `${table}\n\nNot supported yet, refused by name: ${refused.join(", ")}.`;
}

const cell = (text: string): string => text.replaceAll("|", "\\|").replaceAll("\n", " ");

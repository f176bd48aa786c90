// gateway.networking.k8s.io Gateway, GatewayClass and ReferenceGrant: ports at the edge, as Kubernetes' Gateway API writes them.
// https://gateway-api.sigs.k8s.io/reference/spec/
import * as z from "zod";
import { gatewayPort } from "../schema/gateway-port.ts";
import { TERMINATE_MODE } from "../schema/policy-values.ts";
import { groupName, hostname, kindName, resourceName } from "../schema/route-refs.ts";
import {
  across,
  fields,
  labels,
  list,
  nonEmpty,
  nonEmptyList,
  port,
  type Report,
} from "../schema/schema-parts.ts";
import { backendTls, gatewayTls, listenerTls } from "./listener-tls.ts";

const requirement = fields({
  key: nonEmpty.describe("The label."),
  operator: z.enum(["In", "NotIn", "Exists", "DoesNotExist"]).describe("How it is compared."),
  values: list(z.string()).optional().describe("For In and NotIn."),
});

const selector = fields({
  matchLabels: labels.optional().describe("Labels that a namespace must have."),
  matchExpressions: list(requirement).optional().describe("The same, compared otherwise."),
})
  .optional()
  .describe(
    "For Selector. Namespaces have one label here, the one that Kubernetes gives them: `kubernetes.io/metadata.name`.",
  );
interface FromSpec {
  readonly from?: string | undefined;
  readonly selector?: unknown;
}
const namespaces = <From extends z.ZodType<string | undefined>>(from: From) =>
  fields({ from, selector }).check(
    across(({ from: chosen, selector: given }: FromSpec, report) => {
      if (chosen === "Selector" && given === undefined) report("is missing", "selector");
      if (chosen !== "Selector" && given !== undefined)
        report("holds only with `from: Selector`", "selector");
    }),
  );

const allowedRoutes = fields({
  namespaces: namespaces(
    z
      .enum(["All", "Selector", "Same"])
      .optional()
      .describe("Whose routes may be attached. Same, the default: those of the listener's own."),
  )
    .optional()
    .describe("Namespaces whose routes may be attached."),
  kinds: list(
    fields({
      group: groupName.optional().describe("Default gateway.networking.k8s.io."),
      kind: kindName.describe("Such as HTTPRoute."),
    }),
  )
    .optional()
    .describe("Kinds of routes that may be attached. Default: all that suit the protocol."),
});

const PROTOCOLS = ["HTTP", "HTTPS", "TLS", "TCP", "UDP"] as const;
const listener = fields({
  name: resourceName.describe("Routes name it as `sectionName`."),
  hostname: hostname
    .optional()
    .describe(
      "Host that clients may ask for here, or `*.x` for all below x. A request belongs to the listener that names its host most exactly. Default: every host.",
    ),
  port: gatewayPort.describe("Port on which the agent listens. It needs no root, also below 1024."),
  protocol: z
    .enum(PROTOCOLS, {
      error: ({ input }) =>
        input === "HBONE"
          ? "is HBONE, which waypoints of Istio's ambient mode speak: leave this Gateway out, because the agents of the apps' hosts do their work"
          : undefined,
    })
    .describe("What clients speak. HTTP and HTTPS: HTTP/1.1 or HTTP/2, as the client likes."),
  tls: listenerTls.optional().describe("For protocol HTTPS and TLS."),
  allowedRoutes: allowedRoutes.optional().describe("Which routes may be attached."),
});

function checkListeners(all: ListenerSpec[], report: Report): void {
  const keyOf = ({ port: at, protocol, hostname: host }: ListenerSpec): string =>
    `${at} ${protocol} ${host}`;
  all.forEach((one, i) => {
    const before = all.slice(0, i);
    if (before.some(({ name }) => name === one.name)) report("is there twice", i, "name");
    const other = before.findIndex((it) => keyOf(it) === keyOf(one));
    if (other >= 0) report(`has port, protocol and hostname of listener ${other}: change one`, i);
    if ((one.protocol === "TCP" || one.protocol === "UDP") && one.hostname !== undefined)
      report(`holds for no ${one.protocol}: its clients name no host`, i, "hostname");
    checkTls(one, (reason, ...path) => {
      report(reason, i, "tls", ...path);
    });
  });
}

function checkTls({ protocol, tls: given }: ListenerSpec, report: Report): void {
  const { mode = "Terminate", certificateRefs = [] } = given ?? {};
  const isForMesh = given?.options?.[TERMINATE_MODE] === "ISTIO_MUTUAL";
  if (protocol !== "HTTPS" && protocol !== "TLS") {
    if (given !== undefined) report("holds only for HTTPS and TLS");
  } else if (mode === "Terminate" && certificateRefs.length === 0 && !isForMesh)
    report("is missing: name a certificate", "certificateRefs");
  else if (mode === "Passthrough" && protocol === "HTTPS")
    report("holds only for protocol TLS", "mode");
  for (const name of ["frontendValidation", "options"] as const)
    if (mode === "Passthrough" && given?.[name] !== undefined)
      report("holds only for mode Terminate", name);
}

export const listeners = nonEmptyList(listener).check(across(checkListeners));

export const listenersSpec = fields(
  {
    gatewayClassName: resourceName.describe(
      "A Workload whose label `gateway.networking.k8s.io/gateway-class-name` names another class does not serve the Gateway. Nor does any if there is a GatewayClass of that name with a foreign `controllerName`.",
    ),
    listeners: listeners.describe("What clients find there."),
    allowedListeners: fields({
      namespaces: namespaces(
        z
          .enum(["All", "Selector", "Same", "None"])
          .optional()
          .describe("Whose ListenerSets may be attached. None, the default: nobody's."),
      )
        .optional()
        .describe("Namespaces whose ListenerSets may be attached."),
    })
      .optional()
      .describe("Which ListenerSets may add listeners."),
    infrastructure: fields(
      {
        labels: labels
          .optional()
          .describe("Labels of the Workloads whose hosts serve it. Default: all at the edge."),
        annotations: z
          .record(z.string(), z.string())
          .optional()
          .describe("For people: Kubernetes puts them on what it makes for the Gateway."),
      },
      { notYet: { parametersRef: "" } },
    )
      .optional()
      .describe("Which hosts serve it."),
    addresses: list(
      fields({
        type: z
          .literal("Hostname", {
            error:
              "must be `Hostname`, which means a service: the IP addresses are those of the hosts that serve the Gateway",
          })
          .describe("The only one."),
        value: resourceName.describe(
          "A service, as `NAME`, `NAME.NAMESPACE` or `NAME.NAMESPACE.svc.cluster.local`.",
        ),
      }),
    )
      .optional()
      .describe(
        "Services whose Workloads serve it, among those with `process: {agent: true}`. Default: all at the edge.",
      ),
    tls: gatewayTls
      .optional()
      .describe("Certificates that clients show, and that backends are shown."),
    backendTLS: backendTls.optional().describe("`tls.backend`, as older versions call it."),
  },
  { notYet: { defaultScope: "" } },
);
type ListenerSpec = z.infer<typeof listener>;
export type ListenersSpec = z.infer<typeof listenersSpec>;
export type AllowedRoutesSpec = z.infer<typeof allowedRoutes>;

export const gatewayClassSpec = fields(
  {
    controllerName: z
      .string()
      .regex(/^[a-z0-9.-]+\/[A-Za-z0-9/\-._~%!$&'()*+,;=:]+$/, {
        error: "must be a domain and a path such as ironmesh.dev/gateway-controller",
      })
      .describe(
        "`ironmesh.dev/gateway-controller` or `istio.io/gateway-controller`. Gateways of a class with another one are somebody else's, and not served.",
      ),
    description: z.string().optional().describe("For people."),
  },
  { notYet: { parametersRef: "" } },
);
export type GatewayClassSpec = z.infer<typeof gatewayClassSpec>;

export const referenceGrantSpec = fields({
  from: nonEmptyList(
    fields({
      group: groupName.describe("Group of the kind."),
      kind: kindName.describe(
        "HTTPRoute or another kind of route for backends, Gateway for certificates.",
      ),
      namespace: resourceName.describe("Where the resources are that may name others here."),
    }),
  ).describe("Who may name them, any of these."),
  to: nonEmptyList(
    fields({
      group: groupName.describe('`""` for both.'),
      kind: kindName.describe("Service or Secret."),
      name: resourceName.optional().describe("Only this one. Default: all of that kind."),
    }),
  ).describe("What of this resource's namespace they may name, any of these."),
});
export type ReferenceGrantSpec = z.infer<typeof referenceGrantSpec>;

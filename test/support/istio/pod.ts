// A pod of the lab, and its object as the sidecar injector and the kubelet would write it.
import type { ChildProcess } from "node:child_process";
import { ADDRESS } from "#test/support/hosts/hosts.ts";
import type { KubeObject } from "./api-server.ts";
import { ECHO_PORTS, FIRST_APP_PORT } from "./echo-protocols.ts";
import { NODE, type Sandbox } from "./sandbox.ts";

export type Labels = Readonly<Record<string, string>>;

const MODE_LABELS = {
  plain: {},
  ambient: { "istio.io/dataplane-mode": "ambient" },
  sidecar: { "security.istio.io/tlsMode": "istio" },
  /** Istio's ambient profile injects sidecars that also accept HBONE. */
  "sidecar-hbone": { "security.istio.io/tlsMode": "istio", "networking.istio.io/tunnel": "http" },
  waypoint: {
    "gateway.istio.io/managed": "istio.io-mesh-controller",
    "gateway.networking.k8s.io/gateway-class-name": "istio-waypoint",
    "istio.io/dataplane-mode": "none",
    "sidecar.istio.io/inject": "false",
  },
  ztunnel: { "istio.io/dataplane-mode": "none" },
} satisfies Record<string, Labels>;
export type PodMode = keyof typeof MODE_LABELS;

export interface PodTemplate {
  readonly namespace: string;
  /** The label `app`, and the start of the pod's name. */
  readonly app: string;
  readonly mode: PodMode;
  /** Default: `app`. */
  readonly account?: string | undefined;
  readonly labels?: Labels;
}

export interface Pod extends PodTemplate {
  readonly name: string;
  readonly account: string;
  readonly sandbox: Sandbox;
  /** In the order of their start. */
  readonly containers: ChildProcess[];
}

export const hasSidecar = ({ mode }: PodTemplate): boolean => mode.startsWith("sidecar");
export const hasApp = ({ mode }: PodTemplate): boolean => mode !== "waypoint" && mode !== "ztunnel";
export const podLabels = ({ app, mode, labels }: PodTemplate): Labels => ({
  app,
  ...MODE_LABELS[mode],
  ...labels,
});

export function podObject(pod: Pod): KubeObject {
  const { name, namespace } = pod;
  const ports = ECHO_PORTS.map((port, index) => ({
    name: port.name,
    containerPort: FIRST_APP_PORT + index,
  }));
  const proxy = { name: "istio-proxy", image: "proxy" };
  const annotations = {
    "sidecar.istio.io/status": JSON.stringify({ initContainers: [proxy.name] }),
  };
  return {
    apiVersion: "v1",
    kind: "Pod",
    metadata: { name, namespace, labels: podLabels(pod), ...(hasSidecar(pod) && { annotations }) },
    spec: {
      nodeName: NODE,
      serviceAccountName: pod.account,
      initContainers: hasSidecar(pod) ? [{ ...proxy, restartPolicy: "Always" }] : [],
      containers: [hasApp(pod) ? { name: "app", image: "echo", ports } : proxy],
    },
  };
}

export function podStatus({ sandbox }: Pod, phase: "Running" | "Succeeded", isReady: boolean) {
  const status = isReady ? "True" : "False";
  return {
    phase,
    hostIP: ADDRESS.c,
    podIP: sandbox.address,
    podIPs: [{ ip: sandbox.address }],
    conditions: ["ContainersReady", "Ready"].map((type) => ({ type, status })),
  };
}

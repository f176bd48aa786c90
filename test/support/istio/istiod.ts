// The real istiod (test/peers/istio) beside an API server, set up so that the stock Envoy accepts its configuration.
import { mkdtempSync, readFileSync } from "node:fs";
import { stringify } from "yaml";
import { freePort } from "#test/support/base/free-port.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import type { ApiServer, KubeObject } from "./api-server.ts";
import { type Environment, stopProcess, untilStarted } from "./machine.ts";

/** The directory of `test/peers/istio`. Undefined outside the full tier. */
export const ISTIO = process.env["IRONMESH_ISTIO"];

export interface IstiodOptions {
  /** A plugged-in CA: a directory from `opensslCa`. Default: a self-signed root. */
  readonly cacerts?: string;
  /** Fields of Istio's MeshConfig. */
  readonly meshConfig?: object;
  readonly env?: Environment;
  readonly flags?: readonly string[];
  /** The kinds of the Gateway API to install, such as `HTTPRoute`. Default: none. */
  readonly gatewayApiKinds?: readonly string[];
}

export interface Istiod {
  /** Plaintext xDS without authentication, at the machine's address. */
  readonly xdsPort: number;
  /** xDS and the CA over TLS, for the machine's address or `istiod.istio-system.svc`. */
  readonly secureXdsPort: number;
  /** Requests a path of the HTTP port, such as `/debug/syncz`. */
  fetch(path: string): Promise<Response>;
  /** Registers the validating webhook. Afterwards the API server rejects resources as in a real cluster. */
  enableValidation(): Promise<void>;
  /** It reads its `cacerts` again. */
  restart(): Promise<void>;
  /** SIGSTOP delays the configuration of Istio's proxies. */
  signal(signal: "SIGSTOP" | "SIGCONT"): void;
}

interface Crd extends KubeObject {
  readonly spec: {
    readonly group: string;
    readonly names: { readonly kind: string };
    readonly versions: readonly { readonly name: string; readonly storage: boolean }[];
  };
}

/** Installs the CRDs, and starts istiod on free ports of the API server's machine. Its log is `istiod`. */
export async function startIstiod(api: ApiServer, options: IstiodOptions = {}): Promise<Istiod> {
  const { machine } = api;
  await installCrds(api, "crds.yaml");
  if (options.gatewayApiKinds)
    await installCrds(api, "gateway-api-crds.yaml", options.gatewayApiKinds);
  await api.createNamespace("istio-system");
  await setMeshConfig(api, options.meshConfig ?? {});
  const httpPort = await freePort();
  const webhookPort = await freePort();
  const xdsPort = await freePort();
  const secureXdsPort = await freePort();
  const command = [
    ...["env", "-C", mkdtempSync(`${machine.directory}/istiod-`)],
    ...[`${ISTIO}/pilot-discovery`, "discovery", `--kubeconfig=${api.kubeconfig}`],
    `--httpAddr=127.0.0.1:${httpPort}`,
    `--httpsAddr=${machine.address}:${webhookPort}`,
    `--grpcAddr=${machine.address}:${xdsPort}`,
    `--secureGRPCAddr=${machine.address}:${secureXdsPort}`,
    ...["--monitoringAddr=", "--ctrlz_port=0"],
    ...(options.flags ?? []),
  ];
  const env = {
    GOGC: "400",
    POD_NAME: "istiod",
    POD_NAMESPACE: "istio-system",
    ISTIOD_CUSTOM_HOST: machine.address,
    ENABLE_LEADER_ELECTION: "false",
    INJECTION_WEBHOOK_CONFIG_NAME: "",
    VALIDATION_WEBHOOK_CONFIG_NAME: "",
    // Only Istio's build of Envoy has these filters.
    PILOT_ENABLE_METADATA_EXCHANGE: "false",
    PILOT_ENABLE_ALPN_FILTER: "false",
    ...(options.cacerts && { ROOT_CA_DIR: options.cacerts }),
    ...options.env,
  };
  const fetch = (path: string) => machine.fetch(`http://127.0.0.1:${httpPort}${path}`);
  const isReady = async () => (await fetch("/ready")).ok;
  const start = async () => {
    const started = machine.spawn(command, "istiod", env);
    await untilStarted(started, `${machine.directory}/istiod.log`, isReady);
    return started;
  };
  let child = await start();
  const webhookUrl = `https://${machine.address}:${webhookPort}/validate`;
  return {
    xdsPort,
    secureXdsPort,
    fetch,
    enableValidation: () => registerWebhook(api, webhookUrl),
    signal: (signal) => void child.kill(signal),
    async restart() {
      await stopProcess(child);
      child = await start();
    },
  };
}

/** Replaces the ConfigMap `istio`, which istiod watches. */
export function setMeshConfig(api: ApiServer, meshConfig: object): Promise<void> {
  return api.apply({
    apiVersion: "v1",
    kind: "ConfigMap",
    metadata: { name: "istio", namespace: "istio-system" },
    data: { mesh: stringify({ trustDomain: "cluster.local", ...meshConfig }) },
  });
}

/** Installs the CRDs in a file of `test/peers/istio`: those of `kinds`, or all. */
export async function installCrds(api: ApiServer, file: string, kinds?: readonly string[]) {
  const crds = (Bun.YAML.parse(readFileSync(`${ISTIO}/${file}`, "utf8")) as Crd[])
    .filter((document) => document?.kind === "CustomResourceDefinition")
    .filter(({ spec }) => kinds?.includes(spec.names.kind) ?? true);
  for (const crd of crds)
    await api.request("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", crd);
  for (const { spec, metadata } of crds) {
    const apiVersion = `${spec.group}/${spec.versions.find(({ storage }) => storage)?.name}`;
    await api.pathOf({ apiVersion, kind: spec.names.kind, metadata });
  }
}

/** The roots that istiod publishes for the pods, as PEM. */
export async function readRoots(api: ApiServer): Promise<string> {
  const roots = "/api/v1/namespaces/istio-system/configmaps/istio-ca-root-cert";
  const { data } = await eventually("istiod publishes its root", () =>
    api.request<{ data: { "root-cert.pem": string } }>("GET", roots).catch(() => undefined),
  );
  return data["root-cert.pem"];
}

async function registerWebhook(api: ApiServer, url: string): Promise<void> {
  await api.apply(`
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: { name: istio-validator }
webhooks:
  - name: validation.istio.io
    clientConfig: { url: "${url}", caBundle: "${btoa(await readRoots(api))}" }
    admissionReviewVersions: [v1]
    sideEffects: None
    rules:
      - operations: [CREATE, UPDATE]
        apiGroups: [security.istio.io, networking.istio.io, telemetry.istio.io, extensions.istio.io]
        apiVersions: ["*"]
        resources: ["*"]`);
  const invalid =
    "{ apiVersion: networking.istio.io/v1, kind: Gateway, metadata: { name: empty }, spec: {} }";
  await eventually("the webhook rejects an invalid resource", async () =>
    String(await api.apply(invalid, { isDryRun: true }).catch(String)).includes("denied"),
  );
}

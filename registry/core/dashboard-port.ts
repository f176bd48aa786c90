// Serves the dashboard on a port of its own, with a certificate that browsers trust. The main port
// cannot use that certificate, because agents and the CLI verify it against the mesh's root.
import { createPrivateKey, X509Certificate } from "node:crypto";
import { messageOf } from "#agent/base/errors.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import { readSmallFile } from "#agent/io/bounded-file.ts";
import { continueInBatches } from "#agent/os/tcp/accept-in-batches.ts";
import { clampMssOfPort } from "#agent/os/tcp/listening-socket.ts";
import { isLive } from "#registry/dashboard/live.ts";
import { Listener, type ListenerDeps, type TlsCredentials } from "#registry/http/listener.ts";
import type { DashboardPortConfig } from "./config.ts";
import type { ServerCore } from "./core.ts";

const CONNECTIONS_MAX = 1_000;
const RELOAD = {
  everyMs: 5_000,
  warning: { message: "cannot reload the dashboard's certificate; keeping the previous one" },
};

/** Passes only the dashboard's requests to `handlers`. The port closes with the core. */
export async function openDashboardPort(
  config: DashboardPortConfig,
  core: ServerCore,
  handlers: Pick<ListenerDeps, "fetch" | "upgrade">,
): Promise<void> {
  let credentials = await readDashboardCredentials(config);
  const listener = new Listener(
    { credentials, connectionsMax: CONNECTIONS_MAX },
    {
      fetch: (request, bindings) =>
        /^\/(?:dashboard(?:\/.*)?)?$/.test(new URL(request.url).pathname)
          ? handlers.fetch(request, bindings)
          : new Response("this port serves only the dashboard\n", { status: 404 }),
      upgrade: (request, socket, ...rest) =>
        isLive(request) ? handlers.upgrade(request, socket, ...rest) : socket.destroy(),
      clampMssOfPort,
      continueInBatches,
      admits: (address) => core.limits.connection(address) === 0,
    },
  );
  const { port } = await listener.listen(config.listen.address, config.listen.port);
  core.stack.defer(() => listener.close());
  core.log.info("serving the dashboard with its own certificate", { port });
  const reload = new PeriodicTask(RELOAD, core, async () => {
    const current = await readDashboardCredentials(config);
    if (!isSameJson(current, credentials)) listener.rotate(current);
    credentials = current;
  }).start();
  core.stack.defer(() => reload.close());
}

/** Rejects with an error that names the options, unless the files hold a certificate and its key. */
export async function readDashboardCredentials({
  certFile,
  keyFile,
}: DashboardPortConfig): Promise<TlsCredentials> {
  try {
    const [chain, keyPem] = [await readSmallFile(certFile), await readSmallFile(keyFile)];
    if (!new X509Certificate(chain).checkPrivateKey(createPrivateKey(keyPem)))
      throw new Error("the key does not match the first certificate");
    return { keyPem, chainPem: [chain], trustDomain: "", trustBundle: [] };
  } catch (cause) {
    throw new Error(
      `--dashboard-cert-file ${certFile} and --dashboard-key-file ${keyFile} must be PEM files that the server's user can read: ${messageOf(cause)}`,
    );
  }
}

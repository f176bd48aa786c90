// Assembles a data thread's snapshots, loads the code that each needs, and serves it. They stay in
// order, because the main thread sends the next piece only after the acknowledgement.
import { LazySubsystem, loadNeeded } from "#agent/control/state/subsystem.ts";
import type { SnapshotPiece } from "#agent/policy/lookup/snapshot-chunks.ts";
import { SnapshotAssembly } from "#agent/policy/lookup/snapshot-chunks.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { namesOf, realHostsOf } from "#agent/proxy/dns/server.ts";
import { compression, HTTP_FILTERS, oidc, plugins, quota } from "#agent/proxy/filters/chain.ts";
import { LazyFilter } from "#agent/proxy/filters/factory.ts";
import type { ListeningThread } from "./listeners.ts";
import { ThreadModules } from "./plugins/thread-modules.ts";

export function snapshotReceiver(thread: ListeningThread, onReplaced: () => void) {
  const { config, loop, plane, logs, telemetry, send, bug, fail } = thread;
  const { names, sets, datagrams, connectCheck, demoPorts } = thread;
  const assembly = new SnapshotAssembly();
  const modules = new ThreadModules();
  const lazyFilter = <T>(filter: LazyFilter, install: () => Promise<T>) =>
    new LazySubsystem((snapshot) => filter.isMissing(snapshot, plane), install);
  const quotaTokens = lazyFilter(quota, async () => {
    const { installQuota } = await import("#agent/proxy/filters/quota/filter.ts");
    return installQuota(plane, (message) => send({ type: "quota", quota: message }));
  });
  const logins = lazyFilter(oidc, async () => (await import("./oidc.ts")).startOidc(plane, send));
  const lazySubsystems = [
    lazyFilter(plugins, async () =>
      (await import("./plugins/start-plugins.ts")).startPlugins(plane, loop, modules, send),
    ),
    ...[...new Set(HTTP_FILTERS)].flatMap((filter) => {
      if (!(filter instanceof LazyFilter) || filter.load === undefined) return [];
      const { load } = filter;
      return lazyFilter(filter, async () => filter.install(plane, await load()));
    }),
    lazyFilter(compression, async () => {
      const { CONTENT_ENCODERS } = await import("#agent/os/compression/encoders.ts");
      const { installCompression } = await import("#agent/proxy/filters/compression/filter.ts");
      installCompression(plane, CONTENT_ENCODERS);
    }),
    quotaTokens,
    logins,
    telemetry.tracer,
    sets.gatewayCode,
    datagrams.proxy,
  ];
  const serve = (snapshot: Snapshot): void => {
    onReplaced();
    loop.keepalive = snapshot.keepalive;
    thread.meshTls.setTrustedNamespaces(snapshot.trustedNamespaces);
    thread.meshTls.setPartners(snapshot.partners);
    modules.update(snapshot);
    plane.swap(snapshot);
    if (plane.drain.isReplaced) return; // its listeners belong to the successor
    names?.update(namesOf(snapshot), realHostsOf(snapshot));
    const workloads = snapshot.workloads.map(({ outboundPort: port, namespace, name }) => ({
      port,
      workload: `${namespace}/${name}`,
    }));
    if (config.checksConnects) connectCheck.load().catch(bug);
    connectCheck.value?.onSnapshotChanged();
    demoPorts?.open();
    sets.update(snapshot, workloads);
    datagrams.update(snapshot, workloads);
    send({ type: "serving", epoch: snapshot.epoch, version: snapshot.version });
  };
  const logExports = () => telemetry.logExports();
  const loadAndServe = (snapshot: Snapshot): void => {
    const next = (): void =>
      logs.update(snapshot, logExports, () => {
        serve(snapshot);
        send({ type: "chunk_ack" });
      });
    const loading = loadNeeded(lazySubsystems, snapshot);
    if (loading === undefined) next();
    else loop.waitFor(loading).then(next).catch(fail);
  };
  const onSnapshotPiece = (piece: SnapshotPiece): void => {
    const whole = assembly.add(piece);
    if (whole === undefined) send({ type: "chunk_ack" });
    else loadAndServe(whole);
  };
  return { onSnapshotPiece, quotaTokens, logins };
}

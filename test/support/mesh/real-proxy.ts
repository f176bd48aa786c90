// One host's data plane on real sockets, in this process.

import { MESH_ALPN_HBONE, MESH_ALPNS } from "#agent/api/session/mesh-wire.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import type { OriginalDestination } from "#agent/base/net/net.ts";
import { SharedSlots } from "#agent/base/slots.ts";
import { AccessLog } from "#agent/observe/logs/access-log.ts";
import { DenialLog } from "#agent/observe/logs/denial-log.ts";
import { SERIES_TABLE_DEFAULTS, SeriesTable } from "#agent/observe/metrics/series.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import { listenTcp, localEnd } from "#agent/os/loop/socket.ts";
import { OsNetwork } from "#agent/os/network.ts";
import { SIGNATURE_CHECKS } from "#agent/os/sys/runtime.ts";
import { webSocketKeys } from "#agent/os/sys/websocket-keys.ts";
import { TcpListener } from "#agent/os/tcp/tcp-listener.ts";
import { AppDials } from "#agent/os/tcp/transparent-dial.ts";
import { type MeshAcceptor, type MeshKeys, MeshTls } from "#agent/os/tls/mesh-tls.ts";
import { signatureVerifier, tokenDigest } from "#agent/pki/token-signature.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { AppConnections } from "#agent/protocol/http2/pools/app-connections.ts";
import { sharedByThread } from "#agent/protocol/http2/thread-state.ts";
import { DATA_PLANE_DEFAULTS } from "#agent/proxy/connection/config.ts";
import { DataPlane } from "#agent/proxy/data-plane.ts";
import { ALPN_HTTP, ALPN_OPAQUE } from "#agent/proxy/upstream/mesh-alpn.ts";
import { bucketMemory, KeyedBuckets } from "#agent/resilience/keyed-buckets.ts";
import { TestWindowBudget } from "#test/support/base/window-budget.ts";
import { snapshot } from "./mesh-fixture.ts";

export interface RealPlane {
  readonly plane: DataPlane;
  readonly meshTls: MeshTls;
  /**
   * Opens a loopback port whose connections have `original` as their original destination, outbound
   * or inbound. Returns the port.
   */
  listen(
    side: "outbound" | "inbound",
    original: OriginalDestination,
    /** The client's workload, as an index into the snapshot's workloads. Default: no workload. */
    workload?: number,
  ): number;
  /** Opens a loopback port for mesh mTLS, from other hosts and this one. Returns the port. */
  listenMesh(keys: MeshKeys): number;
}

export function realPlane(
  loop: Loop,
  host: string,
  changes: Partial<Snapshot>,
  onBug: (error: unknown) => void,
  /** Default: there is no access log. */
  writeAccess?: (lines: string) => void,
  credentialDirs?: readonly string[],
): RealPlane {
  const meshTls = new MeshTls(loop, [...MESH_ALPNS, ALPN_HTTP, ALPN_OPAQUE]);
  const sockets = new OsNetwork(
    loop,
    meshTls,
    new AppDials(loop, false),
    SILENT_LOG,
    credentialDirs,
  );
  const accessLog = new AccessLog(writeAccess === undefined ? "off" : "on", {
    write: (line) => writeAccess?.(`${line}\n`),
    writeAudit: (_, lines) => writeAccess?.(lines),
  });
  loop.onIterationEnd = () => accessLog.flushAudits();
  const metrics = new SeriesTable(SERIES_TABLE_DEFAULTS, () => {});
  const http2 = sharedByThread(DATA_PLANE_DEFAULTS.headersMax, {
    budget: new TestWindowBudget(),
    soon: (task) => loop.again({ onReady: task }),
    now: () => loop.nowMs(),
    arrivals: loop,
    timers: loop.wheel,
    stage: sockets.stage,
    webSocketKeys,
    bug: onBug,
    count: (reason) => metrics.counter("ironmesh_http2_refused_total", { reason }).add(),
  });
  const plane = new DataPlane(DATA_PLANE_DEFAULTS, {
    network: new AppConnections(sockets, http2),
    http2,
    clock: loop,
    wheel: loop.wheel,
    scheduler: loop.scheduler,
    random: new SeededRandom(7),
    slots: new SharedSlots(new SharedArrayBuffer(65_536)),
    buckets: new KeyedBuckets([1, 2], bucketMemory(64)),
    metrics,
    accessLog,
    decisions: new DenialLog({ nonce: 1, hashSeed: 2 }, { wallMs: () => 1_000, log: SILENT_LOG }),
    log: SILENT_LOG,
    tokens: {
      digest: tokenDigest,
      verify: signatureVerifier(SIGNATURE_CHECKS === "sync", loop),
      onVerifying: () => loop.yieldSoon(),
      requestKeys: () => {},
    },
    hasUnaccepted: () => false,
    listenerUidAt: () => undefined,
    terminateMeshTls: meshTls.terminate,
    defaultSourceTo: () => undefined,
    isLocalAddress: () => false,
    ownerOf: () => undefined,
    useName: () => {},
    shedElsewhere: () => {},
    bug: onBug,
  });
  plane.swap(snapshot(host, changes));
  return {
    plane,
    meshTls,
    listenMesh: (keys) => listenMesh(loop, meshTls, plane, keys),
    listen: (side, original, workload) => {
      const fd = listenTcp(loop, "127.0.0.1", 0);
      if (!fd.ok) throw new Error(fd.error);
      new TcpListener(loop, fd.value, {
        onAccept: (stream) =>
          side === "outbound"
            ? plane.accept.outbound(stream, original, workload)
            : plane.accept.inbound(stream, original),
      });
      return localEnd(loop, fd.value).port;
    },
  };
}

function listenMesh(loop: Loop, meshTls: MeshTls, plane: DataPlane, keys: MeshKeys): number {
  const [fallback] = keys.identities;
  const fd = listenTcp(loop, "127.0.0.1", 0);
  if (!fd.ok || fallback === undefined) throw new Error(fd.ok ? "no identity" : fd.error);
  meshTls.setKeys(keys);
  const acceptor: MeshAcceptor = {
    onAccept: (stream) => plane.accept.mesh(stream),
    onRefused() {},
    onRefusedPeer: (...refused) => plane.accept.handshakeRefused(...refused),
    onVerified() {},
    identityFor: (serverName) => {
      const target = plane.view?.tables.inboundByServerName(serverName);
      return target && plane.view?.snapshot.workloads[target.workload]?.identity;
    },
    namelessAlpn: MESH_ALPN_HBONE,
  };
  const { port } = localEnd(loop, fd.value);
  meshTls.listen(fd.value, acceptor, fallback);
  return port;
}

// Dispatches the messages that a data thread receives from the main thread.

import type { Lazy } from "#agent/base/lazy.ts";
import type { ToThread } from "#agent/control/supervisor/thread-messages.ts";
import { useUnstoredFiles } from "#agent/os/tls/credential-files.ts";
import type { SnapshotPiece } from "#agent/policy/lookup/snapshot-chunks.ts";
import type { DnsRefresher } from "#agent/proxy/dns/refresher.ts";
import { jwtAuthenticators } from "#agent/proxy/filters/jwt.ts";
import type { ThreadTokens } from "#agent/quota/thread-tokens.ts";
import type { Drain } from "./drain.ts";
import type { HeartbeatSender } from "./heartbeats.ts";
import type { ListeningThread } from "./listeners.ts";
import { queryHandler } from "./queries.ts";
import type { Rebalancer } from "./rebalance.ts";
import type { RelayHandover } from "./relay-handover.ts";
import { injectFault } from "./test-faults.ts";

export interface MessageDeps extends ListeningThread {
  readonly lookups: Lazy<DnsRefresher>;
  readonly quotaTokens: Lazy<ThreadTokens>;
  readonly heartbeatSender: HeartbeatSender;
  readonly handover: RelayHandover;
  readonly rebalancer: Rebalancer;
  readonly drain: Drain;
  onSnapshotPiece(piece: SnapshotPiece): void;
}

export function messageHandler(deps: MessageDeps): (message: ToThread) => void {
  const { config, loop, plane, meshTls, streams, tunnels, sets, datagrams, calls } = deps;
  const { metrics, telemetry, logs, connectCheck, heartbeatSender } = deps;
  const { handover, rebalancer, drain, send, bug } = deps;
  const serveQuery = queryHandler(deps);
  return (message) => {
    switch (message.type) {
      case "keys": {
        const renewed = meshTls.setKeys(message.keys);
        streams.renewed(renewed);
        tunnels.renewed(renewed);
        plane.onCertificatesRenewed(renewed);
        datagrams.proxy.value?.onCertificatesRenewed(renewed);
        const revoked = message.keys.identities.filter(({ isRevoked }) => isRevoked);
        plane.localCallers.setRevoked(new Set(revoked.map(({ identity }) => identity)));
        if (!plane.isReplaced) sets.openMesh(message.keys);
        return;
      }
      case "revoked":
        meshTls.setRevoked(message.ids);
        streams.setRevoked(new Set(message.ids));
        send({ type: "revoked", requestId: message.requestId });
        return;
      case "snapshot":
        deps.onSnapshotPiece(message.piece);
        return;
      case "quota":
        deps.quotaTokens.value?.onMessage(message.quota);
        return;
      case "hosts":
        plane.hostsChanged();
        datagrams.proxy.value?.hostsChanged();
        return;
      case "shed":
        plane.shed();
        return;
      case "udp_rekey":
        datagrams.proxy.value?.rekey(message.rekey);
        return;
      case "free_series":
        metrics.free(message.dropped);
        return;
      case "metric":
        telemetry.exportMetric(message).catch(bug);
        return;
      case "resolve":
        updateLookups(deps, message.names, message.dropped);
        return;
      case "names":
        plane.onNamesResolved(message.names);
        return;
      case "issuer_keys":
        jwtAuthenticators(plane).onKeys(message.keys);
        return;
      case "unknown_flow":
        calls.container.restore(message.container);
        return;
      case "whose_call": {
        const { requestId, call } = message;
        send({ type: "call_known", requestId, known: calls.container.classify(call) });
        return;
      }
      case "call_known":
        connectCheck.started
          ?.then((check) => check.onReply(message.requestId, message.known, message.threads))
          .catch(bug);
        return;
      case "unstored_files":
        useUnstoredFiles(message.files);
        return;
      case "containers":
        plane.containers.update(message.names);
        plane.clientChanges.check();
        return;
      case "selectors":
        plane.clientChanges.update(message.selectors);
        return;
      case "host_names":
        Object.assign(config, message.names);
        return;
      case "heartbeats":
        heartbeatSender.sendHeartbeats(message.plan);
        return;
      case "access_log":
        logs.setMode(message.mode);
        return;
      case "debug":
        logs.log.isDebug = message.isOn;
        return;
      case "query":
        serveQuery(message);
        return;
      case "hand_over":
        drain.handOver(message.limitMs);
        return;
      case "cut":
        plane.cutAll();
        return;
      case "drain":
        drain.begin(message.sparesMovable);
        return;
      case "move_out":
      case "stop_moving":
      case "adopt":
      case "claimed":
      case "release_link":
      case "dropped":
      case "lost":
        handover.handle(message);
        return;
      case "fault":
        if (config.allowsTestFaults) injectFault(loop, message.fault);
        return;
      case "start": // sent once, as the first message
        return;
      default:
        rebalancer.handle(message);
    }
  };
}

/** Only one thread resolves endpoint host names. It loads the code for the first name. */
function updateLookups(
  { lookups, bug }: MessageDeps,
  wanted: readonly string[],
  dropped: readonly string[],
): void {
  const loading = wanted.length > 0 ? lookups.load() : lookups.started;
  loading
    ?.then((refresher) => {
      for (const name of dropped) refresher.drop(name);
      for (const name of wanted) refresher.want(name);
    })
    .catch(bug);
}

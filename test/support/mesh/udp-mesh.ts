// The client and server of MeshFixture with UDP data planes on one in-memory link, and an app that
// replies.
import { expect } from "bun:test";
import type { SessionName, SessionRekey } from "#agent/base/net/datagrams.ts";
import type { Stream } from "#agent/base/net/net.ts";
import type { InboundPort, LocalWorkload } from "#agent/policy/local-workload.ts";
import { UDP_BOUNDS, type UdpBounds } from "#agent/proxy/udp/udp-context.ts";
import { UdpPlane } from "#agent/proxy/udp/udp-plane.ts";
import { ALPN_DATAGRAMS } from "#agent/proxy/upstream/mesh-alpn.ts";
import {
  captured,
  MemoryCable,
  MemoryDatagrams,
  memoryFlowFile,
} from "#test/support/network/memory-datagrams.ts";
import {
  endpoint,
  type FixtureOptions,
  type Host,
  MeshFixture,
  SERVER_ID,
  serverWorkload,
  service,
  VIP,
} from "./mesh-fixture.ts";

const LISTENER = 14_481;
const TO = { address: VIP, port: 80 };
const APP = "10.0.0.2:8080";
const PLAIN_CLIENT = "10.0.0.9";
export const DENIED = { deny: [], allow: [{ policy: "default/nobody", rules: [] }] };

/** MeshFixture with a UDP service. */
export class UdpMesh extends MeshFixture {
  readonly pathReports: string[] = [];
  readonly cable = new MemoryCable(this.clock);
  readonly atClient = new MemoryDatagrams(this.cable, "10.0.0.1");
  readonly atServer = new MemoryDatagrams(this.cable, "10.0.0.2");
  readonly flowFiles = { client: memoryFlowFile(), server: memoryFlowFile() };
  caller: UdpPlane;
  called: UdpPlane;
  /** Datagrams that the app received, as `PORT TEXT`. It replies to each with `re TEXT`. */
  readonly atApp: string[] = [];
  /** Source addresses that the app saw, as `ADDRESS:PORT`. */
  readonly callers = new Set<string>();
  /** Mesh connections that the server accepted, for sessions and for rekeys. */
  sessions = 0;
  lastAccepted: Stream | undefined;
  /** The time that the main thread takes to reach the server's threads. */
  queryMs = 10;
  /** Further data threads of the server. The last one accepts all new connections. */
  readonly otherThreads: UdpPlane[] = [];
  /** The main thread's forwarding of keys from those threads. */
  relay: (rekey: SessionRekey) => void = (rekey) =>
    void this.clock.after(10, () => this.called.rekey(structuredClone(rekey)));

  /** Overrides what the next sessions' certificates prove. */
  nextPeer: { readonly identity: string; readonly peerSerial: string } | undefined;

  readonly #bounds: UdpBounds;

  constructor(
    bounds: Partial<UdpBounds> = {},
    config: FixtureOptions["config"] = {},
    more: FixtureOptions = {},
  ) {
    super({ accessLog: "on", config, ...more });
    this.#bounds = { ...UDP_BOUNDS, ...bounds };
    this.caller = this.planeOf(this.client, this.atClient);
    this.called = this.planeOf(this.server, this.atServer);
    this.listen();
    this.declare();
    const send = this.cable.send.bind(this.cable);
    this.cable.send = (sent) => {
      const [from = "", to = ""] = sent.path.split(">");
      if (to !== APP) return send(sent);
      const text = new TextDecoder().decode(sent.bytes);
      this.callers.add(from);
      this.atApp.push(`${from.split(":")[1]} ${text}`);
      this.cable.deliver({ path: `${to}>${from}`, bytes: new TextEncoder().encode(`re ${text}`) });
    };
  }

  listen(): void {
    this.server.network.listenMesh(15_008, {
      accept: (stream) => {
        expect(stream.mesh?.alpn).toBe(ALPN_DATAGRAMS);
        this.sessions++;
        this.lastAccepted = stream;
        if (this.nextPeer !== undefined) {
          const { identity, peerSerial } = this.nextPeer;
          Object.assign(stream, { peerSerial, mesh: { ...stream.mesh, identity } });
        }
        (this.otherThreads.at(-1) ?? this.called).acceptMesh(stream);
      },
      identityOf: (name) =>
        this.server.plane.view?.tables.udpInboundByServerName(name) && SERVER_ID,
    });
  }

  planeOf(host: Host, datagrams: MemoryDatagrams): UdpPlane {
    const config = { meshPort: 15_008, bounds: this.#bounds, endElsewhere: this.#endElsewhere };
    const flowFile = this.flowFiles[host === this.client ? "client" : "server"];
    const reportPath = (peer: string, isBlocked: boolean) =>
      this.pathReports.push(`${peer} ${isBlocked ? "blocked" : "open"}`);
    return new UdpPlane({ ...config, flowFile, reportPath }, host.plane, datagrams);
  }

  readonly #endElsewhere = (name: SessionName): void =>
    void this.clock.after(this.queryMs, () => {
      for (const thread of [this.called, ...this.otherThreads]) thread.endSession(name);
    });

  addServerThread(): void {
    const rekeyElsewhere = (rekey: SessionRekey): void => this.relay(rekey);
    const config = {
      meshPort: 15_008,
      bounds: this.#bounds,
      flowFile: this.flowFiles.server,
      rekeyElsewhere,
      endElsewhere: this.#endElsewhere,
    };
    const datagrams = new MemoryDatagrams(this.cable, "10.0.0.2");
    this.otherThreads.push(new UdpPlane(config, this.server.plane, datagrams));
  }

  /** Declares the app's port as UDP, under this policy. */
  declare(
    authorization: LocalWorkload["authorization"] = { deny: [], allow: [] },
    rateLimits?: LocalWorkload["rateLimits"],
    mtls: InboundPort["mtls"] = "strict",
  ): void {
    const ports = service().ports.map((port) => ({ ...port, protocol: "udp" as const }));
    this.swapClient({
      services: [service({ ports })],
      endpoints: [endpoint(0, { isUdp: true })],
    });
    const inbound = serverWorkload().ports.map((port) => ({
      ...port,
      protocol: "udp" as const,
      mtls,
    }));
    this.swapServer({ workloads: [serverWorkload({ ports: inbound, authorization, rateLimits })] });
    this.caller.swap();
    this.called.swap();
  }

  send(text: string, fromPort = 5_000): void {
    const from = { address: "127.0.0.1", port: fromPort };
    this.caller.takeOutbound(captured(from, TO, text), LISTENER, 0);
  }

  /** Sends a datagram from a host without an agent. */
  sendPlain(text: string, fromPort = 5_000): void {
    const from = { address: PLAIN_CLIENT, port: fromPort };
    this.called.takePlain(captured(from, { address: "10.0.0.2", port: 8_080 }, text));
  }

  settle(ms = 200): void {
    this.clock.pass(ms);
    expect(this.bugs).toEqual([]);
  }

  texts(): string[] {
    return this.atApp.map((line) => line.slice(line.indexOf(" ") + 1));
  }
  dropped(reason: string): number {
    const of = (host: Host): number => host.count("ironmesh_udp_dropped_total", { reason });
    return of(this.client) + of(this.server);
  }
}

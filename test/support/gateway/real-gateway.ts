// A gateway on real loopback sockets in this process, with the agent's own listeners and TLS. The
// test provides the app behind it.
import { createHash, X509Certificate } from "node:crypto";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { SILENT_LOG } from "#agent/base/log.ts";
import { CONTENT_ENCODERS } from "#agent/os/compression/encoders.ts";
import { Loop } from "#agent/os/loop/loop.ts";
import { ListenerStore } from "#agent/os/tcp/listener-store.ts";
import { installCompression } from "#agent/proxy/filters/compression/filter.ts";
import { ThreadGateways } from "#agent/thread/gateway/gateways.ts";
import { resumptionMemory } from "#agent/thread/gateway/resumption-memory.ts";
import { TlsTermination } from "#agent/thread/gateway/termination.ts";
import { type RealPlane, realPlane } from "#test/support/mesh/real-proxy.ts";
import { type TestCa, testCa } from "#test/support/security/test-pki.ts";
import { writeCredential } from "./credential-files.ts";
import { compileFor, GATEWAY_WORKLOAD, readAll } from "./gateway-mesh.ts";

const HOST = "edge";

export class RealGateway {
  readonly bugs: unknown[] = [];
  /** Lines of the access log, parsed. */
  readonly records: Record<string, unknown>[] = [];
  /** The CA that clients have to trust. */
  readonly ca: TestCa;
  readonly directory = mkdtempSync(`${tmpdir()}/ironmesh-edge-`);
  readonly #loop = new Loop();
  readonly #real: RealPlane;
  readonly #gateways: ThreadGateways;

  private constructor(ca: TestCa) {
    this.ca = ca;
    writeFileSync(this.caFile, ca.pem);
    const bug = (error: unknown): void => void this.bugs.push(error);
    this.#real = realPlane(
      this.#loop,
      HOST,
      {},
      bug,
      (lines) => {
        for (const line of lines.trim().split("\n")) this.records.push(JSON.parse(line));
      },
      [this.directory],
    );
    installCompression(this.#real.plane, CONTENT_ENCODERS);
    this.#gateways = new ThreadGateways({
      loop: this.#loop,
      store: new ListenerStore({ thread: 0, notifySocket: undefined, stored: [] }, this.#loop),
      plane: this.#real.plane,
      log: SILENT_LOG,
      listensIpv6: true,
      termination: new TlsTermination({
        loop: this.#loop,
        plane: this.#real.plane,
        log: SILENT_LOG,
        index: 0,
        credentialDirs: [this.directory],
        resumptionMemory: resumptionMemory(),
      }),
    });
  }

  static async start(): Promise<RealGateway> {
    const gateway = new RealGateway(await testCa());
    await gateway.#loop.start();
    return gateway;
  }

  get caFile(): string {
    return `${this.directory}/authority.pem`;
  }
  get plane(): RealPlane["plane"] {
    return this.#real.plane;
  }
  get openConnections(): number {
    return this.#real.plane.openConnections;
  }

  /** Writes a credential that Gateways can name. */
  addCredential(name: string, ...hosts: readonly string[]): Promise<void> {
    return writeCredential(this.directory, name, this.ca, hosts);
  }

  /** The hash by which Chromium trusts a credential's key. */
  keyHash(name: string): string {
    const { publicKey } = new X509Certificate(readFileSync(`${this.directory}/${name}/tls.crt`));
    return createHash("sha256")
      .update(publicKey.export({ type: "spki", format: "der" }))
      .digest("base64");
  }

  /** Serves these resources, besides the Workload of the gateway. */
  use(yaml: string, changeOf = (text: string): string => text): void {
    this.useResources(readAll(changeOf(GATEWAY_WORKLOAD) + yaml));
  }

  /** The resources must include the Workload of the gateway. */
  useResources(resources: ReturnType<typeof readAll>): void {
    const { snapshot } = compileFor(HOST, { [HOST]: "127.0.0.1" }, resources);
    this.#real.plane.swap(snapshot);
    this.#gateways.update(snapshot.gateways ?? []);
  }

  /**
   * Opens a loopback port whose connections appear redirected from `port`, inbound or outbound.
   * Returns the opened port.
   */
  redirectedFrom(port: number, side: "inbound" | "outbound" = "inbound"): number {
    return this.#real.listen(side, { address: "127.0.0.1", port });
  }

  stop(): void {
    this.#gateways.end("close");
    this.#real.plane.drain.start();
    this.#loop.stop();
    rmSync(this.directory, { recursive: true, force: true });
  }
}

/** A ServiceEntry for an app outside the mesh, as service `NAME.test` on port 80. */
export const appAt = (name: string, port: number): string => `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: ${name} }
spec:
  hosts: [${name}.test]
  resolution: STATIC
  ports: [{ number: 80, name: http, protocol: HTTP }]
  endpoints: [{ address: 127.0.0.1, ports: { http: ${port} } }]
---
`;

// mTLS on the metrics port (`--metrics-scraper`). The port has its own certificate, with the host's
// identity and METRICS_SERVER_NAME. The agent renews it after each renewal of the host's
// certificate, and stores it on disk.
import { constants, X509Certificate } from "node:crypto";
import type { Socket } from "node:net";
import { createSecureContext, createServer, type Server, TLSSocket } from "node:tls";
import type { CertificateRequest } from "#agent/api/messages/host-requests.ts";
import { accountOf } from "#agent/api/schema/spiffe.ts";
import { ADMIN_PATHS, type AgentWarning } from "#agent/api/session/admin.ts";
import { type CertificateResponse, METRICS_SERVER_NAME } from "#agent/api/session/session.ts";
import { FairSet } from "#agent/base/fair-set.ts";
import { networkOf } from "#agent/base/net/ip-text.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import { isRevoked } from "#agent/contracts/certificates/revoked-serials.ts";
import type { ServerClient } from "#agent/control/client/server-client.ts";
import type { OwnCertificate } from "#agent/control/client/server-tls.ts";
import { PkiCertificateMaker } from "#agent/control/identity/csr.ts";
import type { HostRevocations } from "#agent/control/state/host-revocations.ts";
import type { ThreadKeys } from "#agent/control/supervisor/thread-messages.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import type { LocalResponse, MakeListener } from "#agent/os/tcp/local-http.ts";
import { peerIdentity } from "#agent/os/tls/mesh-certificate.ts";

const FILE = "metrics-certificate.json";
const FILE_BYTES_MAX = 65_536;
const HANDSHAKE_MS = 5_000;
/** Beyond this, the oldest handshake of the address with the most handshakes is closed. */
const HANDSHAKES_MAX = 64;

interface Config {
  /** `NAMESPACE/ACCOUNT` */
  readonly metricsScrapers: readonly string[];
}

interface Deps extends RuntimeDeps {
  control():
    | { readonly client: ServerClient; readonly host: { readonly trustDomain: string } }
    | undefined;
  readonly revocations?: Pick<HostRevocations, "list">;
  trustedNamespaces?(): readonly string[] | undefined;
  readonly files: StateFiles;
}

interface MetricsCertificate extends OwnCertificate {
  /** The host's certificate at the time when this one was issued. */
  readonly hostLeaf: string | undefined;
}

export class MetricsTls {
  readonly #config: Config;
  readonly #deps: Deps;
  readonly #renewal: PeriodicTask<AgentWarning>;
  #keys: ThreadKeys | undefined;
  #certificate: MetricsCertificate | undefined;
  #server: Server | undefined;
  readonly #sockets = new Set<Socket>();

  constructor(config: Config, deps: Deps) {
    this.#config = config;
    this.#deps = deps;
    const warning: AgentWarning = {
      code: "metrics_certificate_failed",
      message: "cannot get a certificate for the metrics port",
      hint: "check the connection to the config server",
    };
    this.#renewal = new PeriodicTask({ warning }, deps, () => this.#renew());
  }

  /** Reads the stored certificate. A damaged file counts as none. */
  async load(): Promise<void> {
    try {
      const text = await this.#deps.files.read(FILE, FILE_BYTES_MAX);
      if (text === undefined) return;
      const stored = JSON.parse(text) as MetricsCertificate;
      createSecureContext(this.#options(stored));
      this.#certificate ??= stored;
    } catch (cause) {
      this.#deps.log.warn("ignoring the stored certificate of the metrics port", {
        reason: String(cause),
      });
    }
  }

  useKeys(keys: ThreadKeys): void {
    // As in MeshTls, the removal of all roots at once means that they are compromised.
    if (!this.#keys?.trustBundle.some((root) => keys.trustBundle.includes(root)))
      for (const socket of this.#sockets) socket.destroy();
    this.#keys = keys;
    this.#server?.setSecureContext(this.#options());
    void this.#renewal.start().request();
  }

  async #renew(): Promise<void> {
    const [own] = this.#keys?.identities ?? [];
    if (own === undefined) throw new Error("the host has no certificate");
    const [hostLeaf] = own.certificates;
    if (this.#certificate?.hostLeaf === hostLeaf) return;
    const control = this.#deps.control();
    if (control === undefined) throw new Error("the agent has just started");
    const { identity } = own;
    const maker = new PkiCertificateMaker(control.host, {
      wallMs: () => this.#deps.clock.wallMs(),
    });
    const { csrPem, keyPem } = await maker.createCsr(identity);
    const request: CertificateRequest = { csrs: [csrPem], isForMetrics: true };
    const response = await control.client.post("/v1/certificates", request);
    if (!response.ok)
      throw new Error(
        response.error.is === "refused" ? response.error.message : response.error.reason,
      );
    const { certificates = [] } = (response.value as CertificateResponse).issued[0] ?? {};
    const checked = await maker.check(
      { identity, keyPem },
      certificates,
      this.#keys?.trustBundle ?? [],
    );
    if (!checked.ok) throw new Error(checked.error);
    if (new X509Certificate(certificates[0] ?? "").checkHost(METRICS_SERVER_NAME) === undefined)
      throw new Error(`the certificate lacks the name ${METRICS_SERVER_NAME}`);
    this.#certificate = { certificates, keyPem, hostLeaf };
    this.#server?.setSecureContext(this.#options());
    void this.#deps.files.store(FILE, JSON.stringify(this.#certificate));
  }

  /** Until the port has its own certificate, the host's certificate serves health checks. */
  #options(own: OwnCertificate | undefined = this.#certificate ?? this.#keys?.identities[0]) {
    return {
      ...(own === undefined ? {} : { cert: own.certificates.join(""), key: own.keyPem }),
      ca: [...(this.#keys?.trustBundle ?? [])],
      minVersion: "TLSv1.3" as const,
      secureOptions: constants.SSL_OP_NO_TICKET,
      requestCert: true,
      // Health checks have no certificate. authorize() checks each request.
      rejectUnauthorized: false,
    };
  }

  readonly makeListener: MakeListener = (accept) => {
    const handshakes = new FairSet<Socket>(HANDSHAKES_MAX);
    const ends = new WeakMap<Socket, () => void>();
    const server = createServer(
      { ...this.#options(), handshakeTimeout: HANDSHAKE_MS },
      (socket) => {
        ends.get(socket)?.();
        accept(socket);
      },
    );
    // Bun ignores handshakeTimeout, but exposes the TLSSocket before its handshake. Deno honours
    // the option.
    server.on("connection", (socket: Socket) => {
      this.#sockets.add(socket.once("close", () => this.#sockets.delete(socket)));
      if (!(socket instanceof TLSSocket)) return;
      const caller = networkOf(socket.remoteAddress ?? "");
      const admission = handshakes.admit(caller, () => true);
      if (admission === "none") return void socket.destroy();
      if (typeof admission === "object") admission.evict.destroy();
      handshakes.add(caller, socket);
      const deadline = this.#deps.timers.after(HANDSHAKE_MS, () => socket.destroy());
      const end = (): void => {
        deadline.cancel();
        handshakes.delete(caller, socket);
      };
      ends.set(socket, end);
      socket.on("error", () => socket.destroy()).once("close", end);
    });
    server.on("tlsClientError", (_error, socket) => socket.destroy());
    this.#server = server;
    return server;
  };

  /** Returns a 403 response, or undefined if the request is allowed. */
  authorize(socket: Socket, target: string): LocalResponse | undefined {
    if (target === ADMIN_PATHS.ready) return undefined;
    // Deno reports every resumed session as authorized.
    const isVerified =
      socket instanceof TLSSocket && socket.authorized && !socket.isSessionReused();
    const certificate = isVerified ? socket.getPeerX509Certificate() : undefined;
    const isValid =
      Date.parse(certificate?.validTo ?? "") > this.#deps.clock.wallMs() &&
      !isRevoked(certificate?.serialNumber ?? "", this.#deps.revocations?.list.ids ?? new Set());
    if (certificate !== undefined && !isValid) socket.destroy(); // the scraper reconnects with its renewed certificate
    if (certificate !== undefined && isValid && this.#isScraper(certificate)) return undefined;
    const body = "this needs the certificate of an account that --metrics-scraper names\n";
    return { status: 403, contentType: "text/plain", body };
  }

  #isScraper(certificate: X509Certificate): boolean {
    const { identities = [], trustBundle = [] } = this.#keys ?? {};
    const peer = peerIdentity(certificate, identities[0]?.identity ?? "", {
      roots: trustBundle,
      trustedNamespaces: this.#deps.trustedNamespaces?.(),
    });
    return peer.ok && this.#config.metricsScrapers.includes(accountOf(peer.value.identity) ?? "");
  }

  get warning(): AgentWarning | undefined {
    return this.#renewal.warning;
  }

  stop(): void {
    this.#renewal.stop();
  }
}

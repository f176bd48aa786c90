// The server's HTTPS port, with its names, its certificate and the file for local access.
import { serverIdentity } from "#agent/api/schema/spiffe.ts";
import { hostAddresses } from "#agent/os/host/host-facts.ts";
import { continueInBatches } from "#agent/os/tcp/accept-in-batches.ts";
import { clampMssOfPort } from "#agent/os/tcp/listening-socket.ts";
import { CertificateLog } from "#registry/audit/certificate-log.ts";
import type { Issuer, ServerCredentials } from "#registry/ca/issuer.ts";
import { ServerSigner, startCertificateRenewal } from "#registry/credentials/server-certificate.ts";
import { createLocalAccess } from "#registry/http/first-operator.ts";
import { Limits } from "#registry/http/limits.ts";
import { Listener, type ListenerDeps, type TlsCredentials } from "#registry/http/listener.ts";
import { ServerNames, urlOf } from "#registry/http/server-names.ts";
import type { RegistryConfig } from "./config.ts";
import type { ServerState } from "./state.ts";

/** No connection is accepted before `listen()`. */
export async function openEndpoint(
  config: RegistryConfig,
  state: ServerState,
  stack: AsyncDisposableStack,
) {
  const { issuer } = state;
  const names = new ServerNames(config.advertise, state.hostAddresses ?? hostAddresses);
  const signer = new ServerSigner();
  const limits = new Limits(state.clock, serverIdentity(issuer.trustDomain));
  const certificateLog = new CertificateLog(state);
  stack.defer(() => certificateLog.close());
  await certificateLog.open();
  const localAccess = createLocalAccess(state.files);
  // Filled by listen(). It is registered now, so that the features stop before the port closes.
  const listening = stack.use(new AsyncDisposableStack());
  let port = 0;
  let renewal: ReturnType<typeof startCertificateRenewal> | undefined;

  const activate = async (credentials: ServerCredentials): Promise<TlsCredentials> => {
    await certificateLog.record("server", [credentials]);
    await signer.adopt(credentials);
    return tlsOf(credentials, issuer);
  };
  /** Resolves with the bound port. `onListening` runs before the first request. */
  const listen = async (
    handlers: Pick<ListenerDeps, "fetch" | "upgrade">,
    onListening: () => void,
  ): Promise<number> => {
    const credentials = await issuer.issueServer(names.certify());
    const listener = new Listener(
      { credentials: await activate(credentials) },
      {
        ...handlers,
        clampMssOfPort,
        continueInBatches,
        admits: (address) => limits.connection(address) === 0,
      },
    );
    ({ port } = await listener.listen(config.listen.address, config.listen.port));
    listening.defer(() => listener.close());
    onListening();
    const writeLocalAccess = () =>
      localAccess.open(urlOf(localAddressOf(config.listen.address), port), issuer.trustBundle);
    listening.defer(() => void localAccess.close());
    await writeLocalAccess();
    issuer.onTrustChange(() => {
      listener.rotate({ trustBundle: issuer.trustBundle });
      void writeLocalAccess();
    });
    renewal = startCertificateRenewal(issuer, names, credentials, state, async (renewed) =>
      listener.rotate(await activate(renewed)),
    );
    listening.defer(renewal.cancel);
    return port;
  };
  return {
    signer,
    limits,
    certificateLog,
    listen,
    localSha256: localAccess.sha256,
    ownUrls: () => names.urls(port),
    /** Resolves when the server's certificate and files follow the latest change of the roots. */
    untilSwitched: async () => renewal?.idle().then(() => state.files.flush()),
  };
}

/** The address at which a local client reaches a listener bound to `address`. */
const localAddressOf = (address: string): string =>
  ({ "0.0.0.0": "127.0.0.1", "::": "127.0.0.1" })[address] ?? address;

const tlsOf = (credentials: ServerCredentials, issuer: Issuer): TlsCredentials => ({
  keyPem: credentials.keyPem,
  chainPem: [...credentials.certificates, credentials.rootPem],
  trustDomain: issuer.trustDomain,
  trustBundle: issuer.trustBundle,
});

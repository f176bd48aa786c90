// Wires the gateways' certificates, ACME, Vault and the keys of JWT issuers into the server.

import type { ServerCore } from "#registry/core/core.ts";
import { orderCertificate } from "./acme-order.ts";
import { CertificateOrders } from "./certificate-orders.ts";
import { issuerKeyRoutes } from "./jwks-routes.ts";
import { oidcSessionRoutes } from "./oidc/routes.ts";
import { credentialRoutes } from "./routes.ts";
import { SecretCodec } from "./stored-secrets.ts";

export function credentialsFeature(core: ServerCore) {
  const secrets = new SecretCodec(core.cipher);
  const orders = new CertificateOrders({
    ...core,
    secretCodec: secrets,
    order: orderCertificate,
    hosts: async () => (await core.meshSessions.statuses(await core.state())).hosts,
  });
  core.stack.defer(() => orders.stop());
  core.stack.defer(() => core.vault?.stop());
  const oidcSessions = oidcSessionRoutes(core);
  return {
    secrets,
    routes: credentialRoutes({ ...core, secrets, orders }),
    publicRoutes: issuerKeyRoutes(core).route("/", oidcSessions.routes),
    topics: oidcSessions.topics,
    start() {
      void orders.reconcile();
      core.vault?.start(core.issuer);
    },
  };
}

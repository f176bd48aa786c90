// The options of `meshctl server`. cli/options/server-options.ts reads them.

import { SERVER_PORT } from "#agent/api/session/session.ts";
import { LEAF_LIFETIME_MAX_MS } from "#agent/contracts/certificates/expiry.ts";
import { duration } from "./duration-type.ts";
import { choice, LOG_LEVEL_OPTION, type OptionTable } from "./option-table.ts";

export const SERVER_STATE_DIR = "/var/lib/ironmesh/server";
// The server applies these defaults itself, because it must know whether the option was given.
export const TRUST_DOMAIN_DEFAULT = "mesh.local";
export const DASHBOARD_LISTEN_DEFAULT = "[::]:15011";
export const VAULT_DEFAULTS = { pkiMount: "pki", ttl: "720h", approleMount: "approle" };

/** Users paste URLs, but the server advertises HOST:PORT. */
const ADVERTISED = {
  expected: "HOST or HOST:PORT",
  parse: (text: string) => text.replace(/^https:\/\//, "").replace(/\/$/, ""),
};

export const STORE_OPTIONS = {
  registry: {
    flags: "--registry <store>",
    ...choice("store for the mesh's state", "embedded", "consul"),
    default: "embedded",
  },
  consulAddress: {
    flags: "--consul-address <url>",
    help: "with --registry consul: URL of Consul's HTTP API (default: CONSUL_HTTP_ADDR, or http://127.0.0.1:8500)",
  },
  consulTokenFile: {
    flags: "--consul-token-file <file>",
    help: "file with Consul's ACL token; only its owner may have access (default: CONSUL_HTTP_TOKEN_FILE or CONSUL_HTTP_TOKEN)",
  },
  consulCaFile: {
    flags: "--consul-ca-file <file>",
    help: "file or directory with the PEM CA certificates that verify Consul (default: CONSUL_CACERT or CONSUL_CAPATH)",
  },
  consulCertFile: {
    flags: "--consul-cert-file <file>",
    help: "file with the PEM client certificate for Consul (default: CONSUL_CLIENT_CERT)",
  },
  consulKeyFile: {
    flags: "--consul-key-file <file>",
    help: "file with the PEM key of that certificate (default: CONSUL_CLIENT_KEY)",
  },
  consulTlsServerName: {
    flags: "--consul-tls-server-name <name>",
    help: "name in Consul's certificate (default: CONSUL_TLS_SERVER_NAME, or the address's host)",
  },
} as const satisfies OptionTable;

export const VAULT_OPTIONS = {
  vaultAddress: {
    flags: "--vault-address <url>",
    help: "address of the Vault that signs and renews the intermediate CA",
  },
  vaultCaFile: {
    flags: "--vault-ca-file <file>",
    help: "file with the PEM CA certificates that verify Vault's HTTPS certificate (default: the system's)",
  },
  vaultNamespace: { flags: "--vault-namespace <path>", help: "namespace in Vault Enterprise" },
  vaultPkiMount: {
    flags: "--vault-pki-mount <path>",
    help: `mount of Vault's PKI secrets engine (default: ${VAULT_DEFAULTS.pkiMount})`,
  },
  vaultTtl: {
    flags: "--vault-ttl <duration>",
    help: `lifetime to request for the intermediate CA (default: ${VAULT_DEFAULTS.ttl})`,
  },
  vaultTokenFile: { flags: "--vault-token-file <file>", help: "file with a Vault token" },
  vaultRoleId: { flags: "--vault-role-id <id>", help: "role ID for AppRole, instead of a token" },
  vaultSecretIdFile: {
    flags: "--vault-secret-id-file <file>",
    help: "file with the AppRole secret ID",
  },
  vaultApproleMount: {
    flags: "--vault-approle-mount <path>",
    help: `mount of the AppRole auth method (default: ${VAULT_DEFAULTS.approleMount})`,
  },
} as const satisfies OptionTable;

export const SERVER_OPTIONS = {
  stateDir: {
    flags: "--state-dir <dir>",
    help: "directory for the database, the CA and the first operator token; back it up",
    default: SERVER_STATE_DIR,
  },
  listen: {
    flags: "--listen <address:port>",
    help: "listen address",
    default: `[::]:${SERVER_PORT}`,
  },
  advertise: {
    flags: "--advertise <name>",
    help: "name or address at which hosts reach the server, with an optional :PORT (default: this machine's addresses)",
    type: ADVERTISED,
    isRepeatable: true,
  },
  trustDomain: {
    flags: "--trust-domain <name>",
    help: `trust domain of all SPIFFE identities; fixed at the first start (default: ${TRUST_DOMAIN_DEFAULT})`,
  },
  outboundPolicy: {
    flags: "--outbound-policy <policy>",
    ...choice(
      "policy for traffic to unknown destinations, on agents with --mode all",
      "allow_any",
      "registry_only",
    ),
  },
  dashboardCertFile: {
    flags: "--dashboard-cert-file <file>",
    help: "file with a PEM certificate chain that browsers trust; also serves the dashboard at --dashboard-listen",
  },
  dashboardKeyFile: {
    flags: "--dashboard-key-file <file>",
    help: "file with the PEM key of that certificate",
  },
  dashboardListen: {
    flags: "--dashboard-listen <address:port>",
    help: `listen address for that certificate (default: ${DASHBOARD_LISTEN_DEFAULT})`,
  },
  pluginDir: {
    flags: "--plugin-dir <dir>",
    help: "directory for the Wasm modules of file:// URLs, and for pull secrets (default: none)",
  },
  isNewEpoch: {
    flags: "--new-epoch",
    help: "continue with a store that was restored by other tools; `meshctl server review` comes next",
  },
  /** The lower bound must match registry/ca/issuer.ts. */
  certificateLifetimeMs: {
    flags: "--certificate-lifetime <duration>",
    help: "lifetime of host and workload certificates, up to 7d; with a shorter one a stolen key stops working sooner, and so does a mesh without a server (default: 7d)",
    type: duration("10s", `${LEAF_LIFETIME_MAX_MS / 86_400_000}d`),
  },
  returnGraceMs: {
    flags: "--return-grace <duration>",
    help: "time after its certificate expires in which a host may still renew it, without the servers' downtime; 0s disables this",
    type: duration(),
    default: "168h",
  },
  ...STORE_OPTIONS,
  ...VAULT_OPTIONS,
  sources: {
    flags: "--sources <file>",
    help: "file that lists service discovery sources, in YAML; see /usr/share/doc/ironmesh/docs/tasks/platforms.md",
  },
  logLevel: LOG_LEVEL_OPTION,
} as const satisfies OptionTable;

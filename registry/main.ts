// Entry point of `meshctl server`. Runs the config server with the given options until SIGTERM or
// SIGINT.

import { existsSync } from "node:fs";
import { resolve } from "node:path";
import type { OptionValues } from "#agent/api/options/option-table.ts";
import {
  DASHBOARD_LISTEN_DEFAULT,
  type SERVER_OPTIONS,
  TRUST_DOMAIN_DEFAULT,
} from "#agent/api/options/server-options.ts";
import { isTrustDomain } from "#agent/api/schema/spiffe.ts";
import { SERVER_GOSSIP_PORT } from "#agent/api/session/gossip.ts";
import { SERVER_PORT } from "#agent/api/session/session.ts";
import { LineLog, type Log } from "#agent/base/log.ts";
import { SystemdStatus } from "#agent/control/admin/systemd-status.ts";
import type { ConsulAccess } from "#agent/io/consul/access.ts";
import { hostAddresses } from "#agent/os/host/host-facts.ts";
import { switchToOwnerOf } from "#agent/os/process/directory-owner.ts";
import { Notifier, openServiceManager } from "#agent/os/process/sd-notify.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { collectOnGrowth } from "#agent/os/sys/memory.ts";
import type { RegistryConfig, RegistryDeps } from "./core/config.ts";
import { readDashboardCredentials } from "./core/dashboard-port.ts";
import { withCaLock } from "./core/state.ts";
import { VaultClient, VaultRejection } from "./credentials/vault/vault-client.ts";
import { vaultConfigOf } from "./credentials/vault/vault-config.ts";
import { requestCa, type VaultCaConfig } from "./credentials/vault/vault-pki.ts";
import { isHost, ServerNames, splitAdvertised } from "./http/server-names.ts";
import { MESH_SECRET_FILE, openMeshKeys } from "./keys/mesh-secret.ts";
import { startRegistry } from "./registry.ts";
import type { MigrationSummary } from "./store/migrate.ts";

export interface ServerOptions extends OptionValues<typeof SERVER_OPTIONS> {
  /** The Consul that stores the mesh's state. Default: the embedded store. */
  readonly consul?: ConsulAccess | undefined;
  /** All given options, as the lines of an options file. A backup stores them. */
  readonly optionLines?: readonly string[];
}

/** Time allowed at shutdown to close sessions and flush the store. */
const STOP_MAX_MS = 10_000;

/**
 * Runs the server and resolves with the exit code once it has stopped. Instructions for the
 * operator go to stdout, the log to stderr.
 */
export async function runServer(options: ServerOptions): Promise<number> {
  const deps = systemDeps(options.logLevel);
  const { log } = deps;
  const stopped = new Promise<void>((resolve) => {
    process.once("SIGTERM", () => resolve());
    process.once("SIGINT", () => resolve());
  });
  const config = await loadServerConfig(options);
  const registry = await startRegistry(config, deps).catch((cause: unknown) => {
    if (!(cause instanceof VaultRejection)) throw cause;
    process.stderr.write(`error: ${cause.message}, then start the server again\n`);
  });
  // systemd does not restart after code 2. Each restart would sign a CA, or fail another login.
  if (registry === undefined) return 2;
  const collections = collectOnGrowth({ timers: systemTimers(), log });
  const newOperator = `none here; as root: meshctl auth operator create NAME --role admin --state-dir ${options.stateDir}`;
  process.stdout.write(
    [
      `config server   ${registry.url}`,
      `CA SHA-256      ${registry.caSha256}`,
      `operator token  ${existsSync(registry.operatorTokenFile) ? registry.operatorTokenFile : newOperator}`,
      "",
      "Next, on this machine or yours:",
      `  meshctl auth login ${registry.url} --ca-sha256 ${registry.caSha256} --token-file ${registry.operatorTokenFile}`,
      "  meshctl host token create --host HOST --service-account NAMESPACE/ACCOUNT",
      "",
    ].join("\n"),
  );
  log.info("server started", { url: registry.url, port: registry.port });
  const systemd = openSystemdStatus(log);
  systemd.status(registry.url);
  systemd.ready();
  await stopped;
  log.info("server stopping");
  systemd.stopping(STOP_MAX_MS);
  collections.stop();
  await registry.close();
  systemd.end();
  return 0;
}

/**
 * Validates the options and the files that they name. The start and `--check-config` both use it, so they cannot disagree.
 * It opens no socket and does not touch the state directory. Rejects with an error that names the option.
 */
export async function loadServerConfig(options: ServerOptions): Promise<RegistryConfig> {
  const { advertise, trustDomain = TRUST_DOMAIN_DEFAULT, sources } = options;
  const listen = parseListen(options.listen);
  for (const name of advertise) splitAdvertised(name);
  if (!isTrustDomain(trustDomain))
    throw new Error(`--trust-domain ${trustDomain}: use only a-z, 0-9, ".", "-" and "_"`);
  const { consul } = options;
  if (consul !== undefined)
    (await import("./store/open-consul.ts")).openConsulClient(consul).close();
  return {
    stateDir: options.stateDir,
    pluginDir: options.pluginDir,
    optionLines: options.optionLines,
    logDir: process.env["LOGS_DIRECTORY"]?.split(":")[0] ?? resolve(options.stateDir, "log"), // systemd.exec(5)
    listen,
    dashboard: await dashboardOf(options, listen.port),
    advertise,
    trustDomain,
    ...(options.outboundPolicy === undefined ? {} : { outboundPolicy: options.outboundPolicy }),
    isNewEpoch: options.isNewEpoch,
    ...(options.certificateLifetimeMs === undefined
      ? {}
      : { certificateLifetimeMs: options.certificateLifetimeMs }),
    returnGraceMs: options.returnGraceMs,
    ...(consul === undefined ? {} : { consul }),
    ...(sources === undefined ? {} : { sources: await readSources(sources) }),
    vault: vaultOf(options, trustDomain),
    // A server on an ephemeral port takes no fixed one either, so several can share a machine.
    ...(listen.port === 0 ? {} : { gossipPort: SERVER_GOSSIP_PORT }),
  };
}

async function dashboardOf(
  options: ServerOptions,
  mainPort: number,
): Promise<RegistryConfig["dashboard"]> {
  const { dashboardCertFile: certFile, dashboardKeyFile: keyFile, dashboardListen } = options;
  if ((certFile ?? keyFile ?? dashboardListen) === undefined) return undefined;
  if (certFile === undefined || keyFile === undefined)
    throw new Error(
      "the dashboard's port needs both --dashboard-cert-file and --dashboard-key-file",
    );
  const listen = parseListen(dashboardListen ?? DASHBOARD_LISTEN_DEFAULT, "--dashboard-listen");
  if (listen.port === mainPort)
    throw new Error("--dashboard-listen: choose another port than that of --listen");
  await readDashboardCredentials({ listen, certFile, keyFile });
  return { listen, certFile, keyFile };
}

/** Rejects with an error that names the line of each mistake. */
export const readSources = async (file: string) =>
  (await import("./sources/sources-file.ts")).readSourcesFile(file);

/**
 * Migrates the state from the embedded store to Consul and resolves with a summary. No server may
 * run meanwhile.
 */
export async function migrateServer(options: ServerOptions): Promise<MigrationSummary> {
  const { migrateToConsul, requireEmbeddedStore } = await import("./store/migrate.ts");
  const { stateDir, consul } = options;
  requireEmbeddedStore(stateDir);
  if (consul === undefined) throw new Error("the options name no Consul: add --registry consul");
  return migrateToConsul(
    { ...consul, stateDir, epoch: 0, sealKey: openMeshKeys(stateDir).store },
    systemDeps(),
  );
}

/** Replaces the mesh secret, and resolves with its file. No server may run meanwhile. */
export async function rotateSecret(options: ServerOptions): Promise<string> {
  const { rotateMeshSecret } = await import("./maintenance/rotate-secret.ts");
  const stateDir = resolve(options.stateDir);
  const { consul } = options;
  const restoreIds = switchToOwnerOf(stateDir);
  await rotateMeshSecret({ stateDir, consul }, systemDeps()).finally(restoreIds);
  return resolve(stateDir, MESH_SECRET_FILE);
}

/** The parts of `meshctl server backup` and `restore` that run in the command's own process. */
export async function openBackups() {
  const { readBackup, writeBackup } = await import("./backup/backup-file.ts");
  const { restoreState } = await import("./backup/restore-state.ts");
  const read = async (file: string, identityFile: string) => {
    const archive = await readBackup(file, identityFile);
    const restore = (options: ServerOptions): Promise<boolean> => {
      const { stateDir, consul } = options;
      const restoreIds = switchToOwnerOf(stateDir);
      return restoreState(archive, { stateDir, consul }, systemDeps()).finally(restoreIds);
    };
    return { summary: archive.summary, restore };
  };
  return { read, write: writeBackup };
}

function systemDeps(level: ServerOptions["logLevel"] = "warn"): RegistryDeps {
  const clock = systemClock();
  const write = (line: string): void => void process.stderr.write(line);
  const log = new LineLog(level, { write, wallMs: () => clock.wallMs() });
  return { clock, timers: systemTimers(), log };
}

/** The commands of `meshctl ca`, for the server that runs with these options. */
export async function openCa(options: ServerOptions) {
  const { stateDir, trustDomain, advertise } = options;
  const { CaCommands } = await import("./ca/ca-commands.ts");
  const { leaveCommandRecord } = await import("./audit/command-records.ts");
  const user = process.env["SUDO_USER"] ?? process.env["USER"] ?? `${process.getuid?.()}`;
  return new CaCommands({
    switchToOwnerOf,
    withLock: withCaLock,
    audit: (action) => leaveCommandRecord(resolve(stateDir), user, action, systemClock().wallMs()),
    stateDir: resolve(stateDir),
    trustDomain,
    defaultTrustDomain: TRUST_DOMAIN_DEFAULT,
    names: new ServerNames(advertise, hostAddresses).certify(),
    advertised: advertise.map((name) => splitAdvertised(name).host),
    nowMs: systemClock().wallMs(),
    async requestFromVault(meshDomain) {
      const vault = vaultOf(options, meshDomain);
      if (vault === undefined)
        throw new Error(
          "the server's options have no vault-address: add it, or pass --config FILE",
        );
      return new VaultClient(vault).withLogin((request) =>
        requestCa(request, vault, systemClock()),
      );
    },
  });
}

function vaultOf(options: ServerOptions, trustDomain: string): VaultCaConfig | undefined {
  const vault = vaultConfigOf(options);
  if (vault === undefined) return undefined;
  const names = new ServerNames(options.advertise, hostAddresses).certify();
  return { ...vault, trustDomain, names };
}

/**
 * Reports status to systemd. The server has one thread, so sending the watchdog notification
 * already proves that it is alive.
 */
function openSystemdStatus(log: Log): SystemdStatus {
  const { notifySocket, watchdogMs } = openServiceManager(process.env, process.pid);
  const notifier = notifySocket === undefined ? undefined : new Notifier(notifySocket);
  return new SystemdStatus(
    { watchdogMs: notifier && watchdogMs },
    {
      notify: (assignments) => void notifier?.notify(assignments),
      timers: systemTimers(),
      log,
      threads: { ping() {}, areResponsive: true },
    },
  );
}

/** Parses ADDRESS:PORT or [ADDRESS6]:PORT. Throws on anything else. */
export function parseListen(text: string, option = "--listen"): { address: string; port: number } {
  const [, host6, host, port] = /^(?:\[([0-9a-fA-F:.]+)\]|([^:[\]]+)):(\d{1,5})$/.exec(text) ?? [];
  const address = host6 ?? host;
  if (address === undefined || !isHost(address) || Number(port) > 65_535) {
    throw new Error(`${option} ${text}: write ADDRESS:PORT, such as 0.0.0.0:${SERVER_PORT}`);
  }
  return { address, port: Number(port) };
}

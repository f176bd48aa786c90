// Checks that the config server's systemd service can use the credentials for Consul.
import { existsSync, realpathSync } from "node:fs";
import { type ConsulAccess, socketPathOf } from "#agent/io/consul/access.ts";
import { CommandFailure, usage } from "#cli/base/failure.ts";
import { run } from "./system.ts";
import { SERVER_UNIT, SERVER_USER } from "./unit-files.ts";

/** The unit has ProtectHome and PrivateTmp (systemd.exec(5)). */
const HIDDEN = /^\/(?:home|root|run\/user|tmp|var\/tmp)(?:\/|$)/;

/** Throws a CommandFailure with the remedy. The service's user must exist. */
export function requireServiceAccess(consul: ConsulAccess): void {
  const { url, token, tokenFile, login, caFile, certFile, keyFile } = consul;
  if (token !== undefined && tokenFile === undefined)
    throw usage(
      "the service does not inherit CONSUL_HTTP_TOKEN",
      `write the server's own token to a file of ${SERVER_USER} with mode 600, and pass --consul-token-file`,
    );
  if (login !== undefined)
    throw usage(
      "the service does not inherit CONSUL_HTTP_AUTH",
      `unset it here, and set it in an EnvironmentFile with \`systemctl edit ${SERVER_UNIT}\``,
    );
  for (const path of [tokenFile, caFile, certFile, keyFile, socketPathOf(url)]) {
    if (path === undefined || !existsSync(path)) continue;
    if (HIDDEN.test(path) || HIDDEN.test(realpathSync(path)))
      throw new CommandFailure(
        `the service could not read ${path}: its sandbox hides home directories and /tmp`,
        "move it to /etc/ironmesh, then run the command with the new path",
      );
    if (run("runuser", "-u", SERVER_USER, "--", "test", "-r", path).code === 1)
      throw new CommandFailure(
        `the service could not read ${path}: it runs as ${SERVER_USER}`,
        `chown ${SERVER_USER} ${path}, let that user enter its directory, then run the same command again`,
      );
  }
}

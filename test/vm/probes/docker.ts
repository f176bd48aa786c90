// A profile with Debian's stock Docker: a service whose port Docker publishes by its proxy and its
// rules, and client containers. The containers mount the host's own programs.

import type { Program } from "./probe.ts";
import { FEW, type Profile } from "./profile.ts";

const create = (name: string, options: string, command: string): string =>
  `docker create --name ${name} --stop-signal KILL -v /usr:/usr:ro -v /etc:/etc:ro ${options} host ${command} > /dev/null`;
/**
 * The client container. Docker starts it automatically, before the other container, so it keeps its
 * address.
 */
const CALLER = `
  systemctl start docker
  tar -C / -c --no-recursion bin sbin lib lib64 tmp | docker import - host > /dev/null
  ${create("caller", "--restart always", "sleep infinity")}; docker start caller > /dev/null`;

const page = (port: number): string =>
  `curl -s -m 5 -o /dev/null -w '%{http_code}' http://$AT:${port}/`;
const CALLERS_SEEN = "docker logs shop 2>&1 | grep GET | cut -d ' ' -f 1";

const PUBLISHED: Program = {
  name: "published",
  packages: ["docker.io", "python3"],
  services: ["docker", "shop"],
  setUp: `
    ${create("shop", "-p 7300:80 -p 7301:80", "python3 -u -m http.server -d /usr/share/doc/bash 80")}
    printf '[Unit]\\nAfter=docker.service\\n[Service]\\nType=oneshot\\nRemainAfterExit=yes\\nExecStart=docker start shop\\nExecStop=docker stop shop\\n' > /etc/systemd/system/shop.service
    systemctl daemon-reload`,
  beside: { member: CALLER },
  user: "root",
  ports: [{ port: 7300, protocol: "HTTP" }],
  probes: [
    { what: "a container's page", script: page(7300), seen: CALLERS_SEEN },
    {
      what: "a container's page, on an undeclared port",
      script: page(7301),
      seen: CALLERS_SEEN,
    },
    {
      what: "a container's page, from a container on another host",
      script: page(7300),
      seen: CALLERS_SEEN,
      by: [
        ["member's container", "ipv4"],
        ["member's container", "name"],
      ],
    },
  ],
};

export const DOCKER: Profile = {
  name: "docker",
  programs: [...FEW, PUBLISHED],
  packages: [],
  container: { setUp: CALLER, enter: ["docker", "exec", "caller"] },
};

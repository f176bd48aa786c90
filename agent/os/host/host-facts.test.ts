// Tests detection of IPv6 on the host.
import { expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { listensIpv6 } from "./host-facts.ts";

test("a host with only ::1 and link-local addresses listens on IPv6, unlike one with IPv6 disabled", () => {
  const directory = mkdtempSync(join(tmpdir(), "im-facts-"));
  const path = join(directory, "if_inet6");
  writeFileSync(
    path,
    "fe8000000000000000fc00fffe000001 04 40 20 80     eth0\n00000000000000000000000000000001 01 80 10 80       lo\n",
  );
  expect(listensIpv6(path)).toBe(true);
  writeFileSync(path, "");
  expect(listensIpv6(path)).toBe(false);
  expect(listensIpv6(join(directory, "none"))).toBe(false);
  rmSync(directory, { recursive: true });
});

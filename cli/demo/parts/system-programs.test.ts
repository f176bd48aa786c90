import { expect, test } from "bun:test";
import { installCommand } from "#agent/io/distribution.ts";
import { missingPrograms } from "./system-programs.ts";

test("missing programs come with their remedy", () => {
  const remedy = `as root: ${installCommand(["iproute2", "bind9-dnsutils", "tcpdump"])}`;
  const find = (name: string) => (name === "curl" ? "/bin/curl" : undefined);
  expect(missingPrograms(["ip", "ss", "curl", "dig", "tcpdump"], find)).toBe(
    `ip, ss, dig, tcpdump (${remedy})`,
  );
  expect(missingPrograms(["curl"], find)).toBeUndefined();
});

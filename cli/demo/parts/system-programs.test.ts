import { expect, test } from "bun:test";
import { missingPrograms } from "./system-programs.ts";

test.each([
  ["apt-get", "as root: apt-get install iproute2 bind9-dnsutils tcpdump"],
  ["dnf", "as root: dnf install iproute bind-utils tcpdump"],
  ["pacman", "as root: pacman -S iproute2 bind tcpdump"],
  ["emerge", "install these packages: iproute2 bind-utils tcpdump"],
])("with %s, missing programs come with their remedy", (manager, remedy) => {
  const find = (name: string) => ([manager, "curl"].includes(name) ? `/bin/${name}` : undefined);
  expect(missingPrograms(["ip", "ss", "curl", "dig", "tcpdump"], find)).toBe(
    `ip, ss, dig, tcpdump (${remedy})`,
  );
  expect(missingPrograms(["curl"], find)).toBeUndefined();
});

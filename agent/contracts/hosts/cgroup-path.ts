// Validates cgroup paths in resources. They end up in firewall commands, so few characters are
// allowed.

const PART = /^[A-Za-z0-9_][A-Za-z0-9_.@:-]{0,254}$/;
const PARTS_MAX = 8;

/** Maximum per Workload. */
export const CGROUPS_MAX = 48;

/** True for a relative path such as `mesos/1f0c`, without `.` and `..`, of at most 400 characters. */
export function isCgroupPath(text: string): boolean {
  const parts = text.split("/");
  return text.length <= 400 && parts.length <= PARTS_MAX && parts.every((part) => PART.test(part));
}

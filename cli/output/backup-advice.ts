// The reminder of each command whose change a restore cannot recover from the hosts.

/** `reason` completes "earlier ones ...". */
export const backupAdvice = (reason: string): string =>
  `next: take a new backup with \`meshctl server backup\`, because earlier ones ${reason}`;

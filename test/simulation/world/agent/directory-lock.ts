// Stands in for agent/os/files/directory-lock.ts. No simulated command runs beside a starting server.
export const withDirectoryLock = async <T>(_: unknown, change: () => T | Promise<T>): Promise<T> =>
  change();

// Version and commit, which build.ts embeds with --define. A run from source gets the defaults.
// Only plain `process.env.NAME` reads are replaced.
declare global {
  namespace NodeJS {
    interface ProcessEnv {
      IRONMESH_VERSION?: string;
      IRONMESH_COMMIT?: string;
    }
  }
}

export const VERSION = process.env.IRONMESH_VERSION ?? "0.0.0-dev";
export const COMMIT = process.env.IRONMESH_COMMIT ?? "source";

// The commit of this build, which build.ts embeds with --define. It replaces only a plain
// `process.env.NAME`.
declare global {
  namespace NodeJS {
    interface ProcessEnv {
      IRONMESH_COMMIT?: string;
    }
  }
}

export const COMMIT = process.env.IRONMESH_COMMIT ?? "source";

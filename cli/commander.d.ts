// Makes each command infer the types of its arguments and options. No further code is loaded.
declare module "commander" {
  export * from "@commander-js/extra-typings";
}

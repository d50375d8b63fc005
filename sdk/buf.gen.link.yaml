# The input is the trimmed image that scripts/generate.mjs builds.
version: v2
plugins:
  - local: protoc-gen-es
    out: src/gen/link
    strategy: all
    # Unlike a compiled enum, an object is dropped from a bundle that does not use it.
    opt: [target=ts, import_extension=js, erasable_syntax=true]

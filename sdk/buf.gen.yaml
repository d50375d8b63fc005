version: v2
clean: true
inputs:
  - directory: ../proto
    paths:
      - ../proto/kindred/account
      - ../proto/kindred/error
      - ../proto/kindred/handoff
      - ../proto/kindred/pairing
      - ../proto/kindred/session
      - ../proto/kindred/status
  - directory: proto
plugins:
  - local: protoc-gen-es
    out: src/gen
    # Otherwise the plugin starts once for each directory.
    strategy: all
    opt: [target=ts, import_extension=js]

# Configuration for `buf lint` and `buf breaking` (npm package @bufbuild/buf). Run both after changing a protocol.
version: v2
lint:
  use: [STANDARD]
  except:
    # Project naming: enum values may be unprefixed, responses end in `Reply`, and services have no suffix.
    - ENUM_VALUE_PREFIX
    - ENUM_ZERO_VALUE_SUFFIX
    - RPC_RESPONSE_STANDARD_NAME
    - SERVICE_SUFFIX
  ignore_only:
    # The peer protocol uses the same message in both directions.
    RPC_REQUEST_RESPONSE_UNIQUE: [kindred/raft]
    RPC_REQUEST_STANDARD_NAME: [kindred/raft]
breaking:
  use: [WIRE]

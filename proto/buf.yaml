# Configuration for `buf lint`, and for `buf breaking`, which `make check` runs through scripts/check-protos.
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
  # The strictest category: generated code keeps compiling, and the binary and JSON encodings stay the same.
  use: [FILE]
  except:
    # Release 0.1.0 had none of these options.
    - FILE_SAME_GO_PACKAGE
    - FILE_SAME_JAVA_MULTIPLE_FILES
    - FILE_SAME_JAVA_OUTER_CLASSNAME
    - FILE_SAME_JAVA_PACKAGE
  ignore_only:
    # The storage schema is internal and only encoded in binary, so its names may change. Its numbers, types,
    # cardinalities and oneofs may not, and nothing may be deleted. kindred/storage/renames.txt lists the renamed types.
    ENUM_VALUE_SAME_NAME: [kindred/storage]
    FIELD_SAME_JSON_NAME: [kindred/storage]
    FIELD_SAME_NAME: [kindred/storage]

"""Read and write the formats that all layers share, such as CBOR, TOML and cron."""

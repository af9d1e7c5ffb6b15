"""Islands, and the conversion between the shards of machines that divide a model differently."""

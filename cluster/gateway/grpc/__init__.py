"""The gateway's gRPC service, with one method for each command and a stream for workers."""

"""What training runs on: devices, processes, memory and signals."""

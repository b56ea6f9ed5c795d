"""What file.py needs to turn a study file and the command line's changes into resolved recipes."""

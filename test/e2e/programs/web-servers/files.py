# Serves the files of the current directory with Flask.
import os

from flask import Flask

app = Flask(__name__, static_folder=os.getcwd(), static_url_path="")
